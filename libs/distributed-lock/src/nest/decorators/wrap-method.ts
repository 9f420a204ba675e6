import 'reflect-metadata';

import { LockConfigInvalidError } from '../../locks/index.js';
import type { Attempt, PairedLock } from '../../idempotency/index.js';
import { injectLocks } from './app-services.js';
import { positionsOf } from './filled-parameters.js';
import { ClaimedCall, isIdempotent, type FirstStep, type GoOn } from './idempotent-method.js';
import { classOf, isStaticOwner, type DecoratedMethod, type Method } from './method-source.js';
import { ScheduledCall } from './scheduled-call.js';

/*
 * What `@Locked`, `@Idempotent` and `@AcceptFencingToken` have in common. Each of them wraps the method: it puts a function of its own in
 * the method's place. A call passes these functions from the top down, and then reaches the method:
 *
 *   @Locked('invoice:<id>')       claims the record, because it is the first one; then takes the lock
 *   @Idempotent('invoice:<id>')   only passes the call on
 *   async pay(id: string) { … }   the attempt begins
 *
 * So the order of the two makes no difference. The record is always claimed first, and a busy lock leaves it free.
 */

/** One call, as one of our decorators sees it. */
export class MethodCall<M extends DecoratedMethod = DecoratedMethod> {
  constructor(
    readonly method: M,
    /** The object that the method was called on. */
    readonly self: unknown,
    readonly args: readonly unknown[],
    private readonly claimed: ClaimedCall | undefined,
  ) {}

  /** See {@link ClaimedCall}. */
  get isTick(): boolean {
    return this.claimed?.isTick ?? false;
  }

  get pairedLock(): PairedLock | undefined {
    return this.claimed?.pairedLock;
  }

  /** Calls what the decorator has wrapped: the method, or the function of the decorator below. */
  goOn(args: readonly unknown[] = this.args): unknown {
    const { method: decorated, self, claimed } = this;
    const { owner, name, method } = decorated;
    if (!claimed) return method.apply(self, args as never[]);
    const isMethod = decoratedMethodsOf(owner, name)[0] === decorated;
    if (!isMethod) return method.apply(self, [...args, claimed] as never[]);
    return claimed.atMethod((attempt) => method.apply(self, withFilled(decorated, args, attempt) as never[]));
  }
}

function withFilled(
  { owner, name }: DecoratedMethod,
  args: readonly unknown[],
  attempt: Attempt | undefined,
): unknown[] {
  const all = [...args];
  if (!attempt) return all;
  for (const index of positionsOf(owner, name, '@IdempotencyKey')) all[index] = attempt.idempotencyKey;
  for (const index of positionsOf(owner, name, '@CurrentManager')) all[index] = attempt.manager;
  return all;
}

/**
 * Puts a function of ours in the place of the method. It hands every call to `run`.
 *
 * @param describe adds what the decorator knows about the method
 * @throws {LockConfigInvalidError} the decorator stands on something that is no method
 */
export function wrapMethod<M extends DecoratedMethod>(
  decorator: DecoratedMethod['decorator'],
  [owner, name, descriptor]: readonly [object, string | symbol, PropertyDescriptor?],
  describe: (method: DecoratedMethod) => M,
  run: (call: MethodCall<M>) => unknown,
): M {
  const method = requireMethod(decorator, owner, name, descriptor);
  let firstStep: FirstStep | undefined;
  const wrapper = function (this: unknown, ...args: unknown[]): unknown {
    const goOn: GoOn = (given, claimed) => run(new MethodCall(decorated, this, given, claimed));
    const last = args.at(-1);
    if (last instanceof ClaimedCall) return goOn(args.slice(0, -1), last);
    const first = (firstStep ??= firstStepOf(decorated));
    if (!(last instanceof ScheduledCall)) return first(this, args, goOn);
    return last.run(args.slice(0, -1), (own) =>
      first(this, own, (given, claimed) => goOn(given, ClaimedCall.byTick(claimed))),
    );
  };
  copyProperties(method, wrapper);
  const decorated = describe({ decorator, owner, name, method, wrapper, label: labelOf(owner, name) });
  (descriptor as PropertyDescriptor).value = wrapper;
  Reflect.defineMetadata(DECORATED_METHODS, [...decoratedMethodsOf(owner), decorated], owner);
  if (!isStaticOwner(owner)) injectLocks(owner);
  return decorated;
}

/** What a decorator does first when a call comes from outside. It is asked at the first call, when all decorators have run. */
function firstStepOf(decorated: DecoratedMethod): FirstStep {
  const fromBottom = decoratedMethodsOf(decorated.owner, decorated.name);
  const claimRecord = fromBottom.find(isIdempotent)?.claimRecord;
  // An @AcceptFencingToken above the others looks at the token before the record is claimed.
  const claiming = fromBottom.findLast(({ decorator }) => decorator !== '@AcceptFencingToken');
  if (!claimRecord || !claiming || fromBottom.indexOf(decorated) > fromBottom.indexOf(claiming))
    return (_self, args, goOn) => goOn(args);
  return decorated === claiming ? claimRecord : () => Promise.reject(claimWasDropped(decorated, claiming));
}

function claimWasDropped(
  { label, decorator }: DecoratedMethod,
  { decorator: above }: DecoratedMethod,
): LockConfigInvalidError {
  return new LockConfigInvalidError(
    `${label} did not run. Between ${above} and ${decorator} it has another decorator, which does not forward all arguments. Let that one ` +
      'call original.apply(this, args), or put it above both.',
  );
}

/** The metadata of a prototype or class that lists its decorated methods. Two copies of the package share it. */
const DECORATED_METHODS = Symbol.for('nestjs-distributed-lock/sites');

/**
 * The decorated methods of this prototype or class, without inherited ones, in the order in which they were decorated.
 *
 * @param name only this method: once for each of our decorators, from the bottom up
 */
export function decoratedMethodsOf(owner: object, name?: string | symbol): readonly DecoratedMethod[] {
  const all = (Reflect.getOwnMetadata(DECORATED_METHODS, owner) as DecoratedMethod[] | undefined) ?? [];
  return name === undefined ? all : all.filter((one) => one.name === name);
}

/** E.g. `BillingService.settle`. */
export function labelOf(owner: object, name: string | symbol): string {
  return `${classOf(owner).name}.${String(name)}`;
}

/** Name, length, and what other decorators have noted on the method. */
function copyProperties(method: Method, wrapper: Method): void {
  for (const key of Reflect.ownKeys(method)) {
    if (BELONGS_TO_ONE_FUNCTION.has(key)) continue;
    Object.defineProperty(wrapper, key, Object.getOwnPropertyDescriptor(method, key) as PropertyDescriptor);
  }
  for (const key of Reflect.getOwnMetadataKeys(method) as unknown[]) {
    Reflect.defineMetadata(key, Reflect.getOwnMetadata(key, method), wrapper);
  }
}

const BELONGS_TO_ONE_FUNCTION: ReadonlySet<string | symbol> = new Set(['prototype', 'arguments', 'caller']);

function requireMethod(
  decorator: DecoratedMethod['decorator'],
  target: object,
  name: unknown,
  descriptor: PropertyDescriptor | undefined,
): Method {
  if (typeof name === 'object') {
    throw new LockConfigInvalidError(
      `${decorator} is a decorator of the kind that Nest uses: set "experimentalDecorators" in tsconfig.json.`,
    );
  }
  const method = descriptor && methodOf(target, name as string | symbol, descriptor);
  if (typeof method === 'function') return method as Method;
  const label = labelOf(target, name as string | symbol);
  throw new LockConfigInvalidError(`${decorator} on ${label}: only a method ${ADVICE[decorator]}`);
}

/** A mocked decorator below ours may return an empty descriptor, which leaves the method as it was. */
function methodOf(owner: object, name: string | symbol, descriptor: PropertyDescriptor): unknown {
  if ('value' in descriptor || 'get' in descriptor || 'set' in descriptor) return descriptor.value;
  return (
    decoratedMethodsOf(owner, name).at(-1)?.wrapper ?? Object.getOwnPropertyDescriptor(owner, name)?.value
  );
}

const ADVICE = {
  '@Locked': 'can be locked. Make it a method, or use LockService.withLock() inside.',
  '@AcceptFencingToken': 'can take a token. Make it a method.',
  '@Idempotent': 'can be idempotent. Make it a method, or use IdempotencyService.runOnce() inside.',
} as const;
