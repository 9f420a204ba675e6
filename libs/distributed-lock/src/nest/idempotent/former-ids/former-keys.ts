// Computes the keys and fingerprints that a call of an `@Idempotent` method had in earlier releases, or before `caller`
// was set. former-ids.ts adds them to the call.

import type { KeyInput } from '../../../core/index.js';
import {
  fingerprintFor,
  fingerprintOfRequest,
  type FormerKeys,
  type IdempotentCall,
  type ResultClasses,
} from '../../../idempotency/index.js';
import { isContextOfNest } from '../../framework/nest-core.js';
import { TokenHeader } from '../../locked/accept-fencing-token.js';
import { anyUserIdOf, credentialsOf, userIdOf } from '../../requests/callers.js';
import { ifComparable, type CallData } from '../../requests/equivalent-calls.js';
import type { IdempotentMethod } from '../../requests/idempotent-method.js';
import type { CallFacts, RecordAddress } from '../call-identity.js';

/** The keys that the call had in 0.1 and 0.2, where they differ. */
export function keysUpTo02(facts: CallFacts, { key, caller }: IdempotentCall): FormerKeys | undefined {
  if (facts.method.keyOf) return { formerKey: keyIn01(facts.method, facts.args, key) };
  return facts.hasClientKey && facts.expectsClientKey
    ? undefined
    : addressUpTo02(facts, caller, key as string);
}

/** The record that the call had before the application set `caller`, if that is another one. */
export function recordWithoutCaller(facts: CallFacts, address: RecordAddress): FormerKeys['withoutCaller'] {
  const { key, caller } = address.call;
  if (address.fingerprintFor)
    return clientKeyWithoutCaller(facts, caller, key as string, address.fingerprintFor);
  if (facts.method.keyOf || caller === undefined || facts.method.options.caller) return undefined;
  return argumentsWithoutCaller(facts, caller);
}

/**
 * Finds the record that this request would have used before the option `caller` was set. Undefined if that is the same
 * record. A record stored under the user's id is not used once a `caller` function exists, because the function may
 * return that id for somebody else.
 */
function clientKeyWithoutCaller(
  { method, request = {}, isHttpOrGraphQl }: CallFacts,
  caller: string | undefined,
  key: string,
  fingerprintFor: (user: string | undefined) => string | undefined,
): FormerKeys['withoutCaller'] {
  const user = isHttpOrGraphQl ? userIdOf(request) : anyUserIdOf(request);
  if ((user === undefined) === (caller === undefined)) return undefined;
  // Before `caller` was set, a request whose user has no id was rejected, so such a request has no earlier record.
  if (isHttpOrGraphQl && request.user && user === undefined) return undefined;
  // The record from before the option `caller` was set has no caller, so it may be somebody else's if unidentified
  // senders still write to it. Routes, resolvers and methods with their own `caller` function reject unidentified
  // senders, so this can happen only in other methods.
  const isStillInUse = caller !== undefined && !isHttpOrGraphQl && !method.options.caller;
  return { caller: user, key, fingerprint: ifComparable(() => fingerprintFor(user)), isStillInUse };
}

/**
 * The record of this call before the module's `caller` was set. Anonymous requests share that record, so it is used only if the
 * credentials or the arguments identify the sender.
 */
function argumentsWithoutCaller(facts: CallFacts, caller: string): FormerKeys['withoutCaller'] {
  const { request } = facts;
  if (!request || anyUserIdOf(request) !== undefined) return undefined;
  if (!request.user && !argumentsIdentifyUser(facts, caller)) return undefined;
  const fingerprint = ifComparable(() => fingerprintOfRequest(request.user ? credentialsOf(request) : null));
  const key = ifComparable(() => facts.keyOfArguments());
  return key && fingerprint ? { caller: undefined, key, fingerprint, isStillInUse: true } : undefined;
}

/**
 * The key under which versions up to 0.2 stored a call without a business key. They computed it from the arguments
 * alone, ignoring the user and a message's headers.
 */
function addressUpTo02(facts: CallFacts, caller: string | undefined, key: string): FormerKeys | undefined {
  const { method, args } = facts;
  const isPerUser = caller !== undefined && !method.options.caller;
  const isMoved = isPerUser || facts.hasClientKey;
  return ifComparable(() => {
    const keyIn02 = isMoved ? facts.keyOfArguments() : key;
    const withholdsResult = isPerUser && !argumentsIdentifyUser(facts, caller);
    return {
      formerKey: keyIn02 === key ? keyIn01(method, args, key) : keyIn02,
      formerOperation: method.options.name ?? method.label,
      formerlyShared: isMoved ? { caller: isPerUser ? undefined : caller, withholdsResult } : undefined,
    };
  });
}

/**
 * Whether the call's arguments identify the user. If they do, a record that version 0.2 stored for these arguments
 * belongs to this user, although that version stored no user.
 */
export function argumentsIdentifyUser(facts: CallFacts, sender: string | undefined): boolean {
  const { method } = facts;
  const user = facts.request?.user;
  if (method.options.fingerprint !== undefined) return false;
  const fieldsOf = (one: unknown): [string, unknown][] =>
    typeof one === 'object' && one && !ArrayBuffer.isView(one) ? Object.entries(one) : [];
  // A numeric user id could equal another id or an amount by chance. So it counts as a match only in a field with a
  // name such as `userId` or `user_id`.
  const isSender = ([name, value]: [string, unknown]): boolean =>
    sender !== undefined &&
    (value === sender || value === Number(sender)) &&
    (!/^\d+$/.test(sender) || /^user_?id$/i.test(name));
  return facts
    .ownArguments()
    .some((one) => (user && one === user) || isSender(['', one]) || fieldsOf(one).some(isSender));
}

/**
 * The key that version 0.1 built from the arguments, if it may differ from the current one. 0.1 normalized no ids, and
 * hashed message contexts.
 */
function keyIn01(method: IdempotentMethod, args: readonly unknown[], key: KeyInput): KeyInput | undefined {
  if (method.keyOf) {
    const mayBeNormalized = typeof key === 'object' && /[%-]/.test(key.key);
    return mayBeNormalized ? ifComparable(() => method.keyOf?.(args, 'verbatim')) : undefined;
  }
  const mayDiffer = method.options.classes !== undefined || args.some(isContextOfNest);
  return mayDiffer ? fingerprintIn01(method, { args, request: undefined }) : undefined;
}

export function fingerprintIn01(method: IdempotentMethod, data: CallData): string | undefined {
  const { fingerprint, classes = {} } = method.options;
  if (fingerprint === false) return undefined;
  // Version 0.1 ignored the `store` function of a registered class, so drop that function here too. An instance with
  // private fields then gets no fingerprint, because instances with different values, such as two amounts, would look
  // the same.
  const withoutStore: ResultClasses = Object.fromEntries(
    Object.entries(classes).map(([name, { type }]) => [name, { type }]),
  );
  return ifComparable(() =>
    fingerprintFor(fingerprint ? fingerprint(...(data.args as never[])) : comparedIn01(method, data), {
      classes: withoutStore,
      subject: method.label,
    }),
  );
}

function comparedIn01({ keyOf, filledParameters }: IdempotentMethod, { args, request }: CallData): unknown {
  if (request && !keyOf)
    return [{ ...(request.params as object) }, { ...(request.query as object) }, request.body];
  const own = args.map((one, index) => {
    if (filledParameters.includes(index) || one instanceof TokenHeader) return undefined;
    return isContextOfNest(one) ? { ...(one as object) } : one;
  });
  return own.slice(0, own.findLastIndex((one) => one !== undefined) + 1);
}
