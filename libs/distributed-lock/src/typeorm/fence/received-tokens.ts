// `withExpectedLockToken()`, which an application calls to write with a fencing token that it received from the lock's
// owner.

import {
  type HandedOverToken,
  labelledKey,
  LockConfigInvalidError,
  TokenInvalidError,
  tryParseToken,
  withReceivedTokens,
} from '../../core/index.js';

/**
 * Runs `work` under the token of a lock that its caller holds, in another process.
 *
 * It takes no lock and contacts no store. A guarded write passes while the fence of its key has exactly this
 * token. If there is a newer owner, the write is rejected. So is a token that the fence has never seen.
 * `@AcceptFencingToken` lets a service learn of new ones.
 *
 * `LockContext.token`, `tokenFor(key)` and `fencingHeaders()` return these tokens to nested calls. `lease()` and
 * `signal` do not cover them, because this process does not know how long the lock is held. Code that is still running
 * after `work` has ended has no token.
 *
 * @example
 * const message = { id: '42', fencingToken: 41 };
 * await withExpectedLockToken({ [`invoice:${message.id}`]: message.fencingToken }, () => invoices.save(invoice));
 *
 * @throws {FencedOutError} the work around it was given another token for one of the keys; `work` did not run. If the key is locked here
 *   with another token, the write is rejected instead
 * @throws {TokenInvalidError} a token is neither a non-negative safe integer nor its decimal digits; `work` did not run
 * @throws {LockConfigInvalidError | LockKeyInvalidError} a key is invalid, or `tokens` is empty; `work` did not run
 */
export async function withExpectedLockToken<T>(
  tokens: Readonly<Record<string, number | string>>,
  work: () => Promise<T> | T,
): Promise<T> {
  return withReceivedTokens(expectedTokens(tokens), work);
}

function expectedTokens(tokens: Readonly<Record<string, unknown>> | undefined): readonly HandedOverToken[] {
  const expected = Object.entries(tokens ?? {}).map(([key, token]) => expectedToken(key, token));
  if (expected.length > 0) return expected;
  throw new LockConfigInvalidError(
    "withExpectedLockToken() got no token, and the work did not run. Write { 'invoice:42': 41 }: each key with the token " +
      'that was received for it.',
  );
}

function expectedToken(text: string, token: unknown): HandedOverToken {
  const { key } = labelledKey(text);
  const parsed = tryParseToken(token);
  if (parsed !== null) return { key, token: parsed };
  throw new TokenInvalidError(
    `The token expected for "${key}" is ${typeof token === 'string' ? `'${token}'` : String(token)}. Pass the token of ` +
      'the hold, a safe integer or its decimal digits. The work did not run.',
    { key },
  );
}
