// Finds what shows that a request without an `Idempotency-Key` is a retry. call-origin.ts calls it.
//
// `pay(invoiceId)` names its operation, so an equal call is a retry. `topUp(walletId, cents)` only describes one, and an
// equal call may be a second payment. See docs/adr/0067-a-result-carries-its-origin.md.

import { currentExecution, exactKey, isList, newUuid } from '../../core/index.js';
import { KNOWN_NAMES } from '../../idempotency/index.js';
import { unlessItThrows } from '../framework/unless-it-throws.js';
import { isLocked } from '../locked/locked-call.js';
import type { MethodPlan } from '../methods/method-plan.js';
import { keyInHeader } from '../requests/client-key.js';
import { ValueSearch, type ValueName } from '../requests/named-values.js';
import type { CallFacts } from './call-identity.js';

const NUMBER = /^-?\d+(?:[.,]\d+)?$/;

interface NamedValue {
  readonly name: ValueName;
  readonly text: string;
}

const requestIds = new WeakMap<object, string>();

/**
 * What stands in for the missing `Idempotency-Key` of a call whose arguments are its key. Undefined if they have no
 * amount, or an id of the operation.
 *
 * @param request any object that lives as long as the request
 */
export function impliedKeyOf(facts: CallFacts, plan: MethodPlan, request: object): string | undefined {
  const values = valuesIn(namedArgumentsOf(facts), facts.request?.user);
  const numbers = values.filter(({ name, text }) => name.mayBeAmount && NUMBER.test(text));
  if (numbers.length === 0) return undefined;
  const locked = lockedValuesOf(plan, facts.args);
  // Wallet 50 may be topped up by 50, so a locked value is also an amount if it occurs twice.
  const isAmount = (one: NamedValue): boolean =>
    !locked.has(one.text) || values.some((other) => other !== one && other.text === one.text);
  if (!numbers.some(isAmount) || idsAmong(values, locked) !== undefined) return undefined;
  return currentExecution()?.recordId ?? otherKeyHeaderOf(facts) ?? idsInBody(facts, locked) ?? idOf(request);
}

function otherKeyHeaderOf({ request }: CallFacts): string | undefined {
  return KNOWN_NAMES.retryHeaders.map((name) => request && keyInHeader(request, name)).find(Boolean);
}

/** Equal calls in one request are retries, as by an interceptor. */
function idOf(request: object): string {
  return requestIds.getOrInsertComputed(request, () => newUuid());
}

/** The ids of the operation in the request's body, such as that of a webhook's event. */
export function idsInBody({ payload }: CallFacts, locked?: ReadonlySet<string>): string | undefined {
  return idsAmong(valuesIn([['body', payload]]), locked);
}

/** A business id that the method locks names what it works on, as in `refund(paymentId, cents)`. */
function idsAmong(values: readonly NamedValue[], locked?: ReadonlySet<string>): string | undefined {
  const ids = values
    .filter(({ name, text }) => name.isOperationId || (name.isBusinessId && !locked?.has(text.toLowerCase())))
    .map(({ text }) => text);
  return ids.length > 0 ? ids.sort().join() : undefined;
}

/** `pay(id)` looks minified, and so has no name for its parameter. */
function namedArgumentsOf(facts: CallFacts): (readonly [string, unknown])[] {
  const { parameterNames } = facts.method;
  return facts.ownArguments().map((one, index) => [parameterNames[index] || (index === 0 ? 'id' : ''), one]);
}

function valuesIn(roots: readonly (readonly [string, unknown])[], skipped?: unknown): NamedValue[] {
  const found: NamedValue[] = [];
  const values = new ValueSearch((name, value) => found.push({ name, text: String(value) }), skipped);
  for (const [name, value] of roots) values.search(name, value);
  return found;
}

/** The segments of the method's lock keys, in lower case. */
function lockedValuesOf({ stages }: MethodPlan, args: readonly unknown[]): Set<string> {
  const segments = stages.flatMap((stage) => {
    if (stage.kind !== 'lock' || !isLocked(stage.method)) return [];
    const { keysOf } = stage.method;
    // `@Locked` reports an invalid key.
    const read = (): string[] => {
      const keys = keysOf(args);
      return (isList(keys) ? keys : [keys]).flatMap((key) => exactKey(key).key.toLowerCase().split(':'));
    };
    return unlessItThrows(read) ?? [];
  });
  return new Set(segments);
}
