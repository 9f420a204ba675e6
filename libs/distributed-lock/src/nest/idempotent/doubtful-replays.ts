// Warns of set-ups in which a new call may get the stored result of another one. A program can mean each of them, so no
// `strict` set rejects them, and the stored keys stay. call-identity.ts and idempotent-call.ts report what they see.

import { warn, WarnOnce } from '../../core/index.js';
import type { AppIdempotency } from '../methods/app-services.js';
import type { IdempotentMethod } from '../requests/idempotent-method.js';

const warnedOfArguments = new WarnOnce();
const warnedOfUsers = new WarnOnce();
/** For each application and stored name, the first class that has used it. Null once a second class has. */
const classesByName = new WeakMap<AppIdempotency, Map<string, Class | null>>();

type Class = { readonly name: string };

/** Call it when an argument key has replayed a result during a request that has an idempotency key. */
export function warnOfArgumentKey(method: IdempotentMethod): void {
  if (warnedOfArguments.isFirst(method)) warn('ARGUMENT_KEY_REPLAYED', { method: method.label });
}

/** Call it when the module's `caller: 'anybody'` applies to a request that has a user. */
export function warnOfSharedResponses(method: IdempotentMethod): void {
  if (warnedOfUsers.isFirst(method)) warn('USERS_SHARE_RESPONSES', { method: method.label });
}

/** The boot gives each provider its own stored name, but does not see the objects that are created later. */
export function warnOfSecondClass(app: AppIdempotency, storedName: string, self: unknown): void {
  const type = (typeof self === 'function' ? self : (self as object | undefined)?.constructor) as
    Class | undefined;
  const classes = classesByName.get(app) ?? new Map<string, Class | null>();
  const first = classes.get(storedName);
  if (!type || first === type || first === null) return;
  classesByName.set(app, classes.set(storedName, first ? null : type));
  if (!first || first.name === type.name) return; // late-classes.ts reports classes of one name
  warn('METHOD_IN_SEVERAL_PROVIDERS', {
    method: storedName,
    providers: `${first.name}, ${type.name}`,
    effect: 'records: a call on one replays the result of another',
    advice: 'its own method with @Idempotent, and remove the decorator from the base class',
  });
}
