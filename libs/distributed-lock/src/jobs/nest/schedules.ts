// Makes a `@Locked` method that `@nestjs/schedule` calls run once per tick across all replicas. It also warns of
// scheduled methods that look protected but are not. providers.ts installs it at boot. For the names of ticks, see
// docs/adr/0027-stored-identities.md.

import { isLockError, labelledKey, LockConfigInvalidError, warn } from '../../core/index.js';
import {
  fieldOf,
  nodesIn,
  pathOf,
  withCode,
  copyMetadata,
  logger,
  unlessItThrows,
  intervalMsOf,
  isTimeoutJob,
  scheduleNameOf,
  scheduleOf,
  sharesSchedule,
  type ScheduledFunction,
  type ScheduledMethod,
  isLocked,
  type LockedMethod,
  locksFor,
  chainOf,
  readMethodSource,
  type Method,
  storedNameOf,
  ScheduledCall,
  type PlannedRun,
  decoratedMethodsOf,
  labelOf,
} from '../../nest/index.js';
import { checkFixedKey } from './fixed-keys.js';
import { Job, type JobIdentity, type JobTick } from './job.js';
import { addIntervalJob } from './job-list.js';
import { WrappedRun } from './tick-tries.js';
import { markArmed } from './unarmed-jobs.js';

const DATE_NAMES = /^(?:(?:planned|scheduled|tick|run)(?:At|Date|Time|For)|planned|date|at|now)$/;

type Place = Pick<LockedMethod, 'homeObject' | 'name' | 'method'>;

interface DeclaredJob {
  readonly method: LockedMethod;
  readonly instance: object;
  readonly schedule: string;
  /** The job's keys, once they have turned out to be the same in every run. */
  fixedKeys?: string;
}

/** For a `@Locked` method with `@Cron` or `@Interval`: returns the function that calls it once per tick, across all replicas. */
export function oncePerTick({ instance, name, target, toCallback }: ScheduledMethod): ScheduledFunction {
  const place = placeOf(instance, name);
  if (!place) return toCallback(target);
  const schedule = scheduleOf(place);
  const method = decoratedMethodsOf(place.homeObject, place.name).findLast(isLocked);
  if (schedule === undefined) {
    // The scheduler has registered this locked method, but we cannot read its schedule. That is expected only for
    // `@Timeout()`, which has no ticks.
    if (method && !isTimeoutJob(place))
      throw new LockConfigInvalidError(
        `This version of @nestjs/schedule stores the schedule of ${method.label} in an unknown way, so each process ` +
          'would run it on each tick. Install version 3 to 12.',
      );
    return toCallback(target);
  }
  if (!method) {
    unlessItThrows(() => warnIfOnlyCallsLocked(place, instance));
    const callback = toCallback(target);
    checkFixedKey(place, callback);
    return callback;
  }
  const locks = locksFor(method, instance);
  const declared: DeclaredJob = { method, instance, schedule };
  const all = locks.runtime.parts.get('declared jobs', (): DeclaredJob[] => []);
  all.push(declared);
  markArmed(instance, name);
  unlessItThrows(() => warnIfDateIsNotPassed(method));
  const scheduled = toCallback(asOuterCall(target));
  /**
   * True once a decorator above `@Locked` has returned first and called the method later. This suppresses the warning
   * `JOB_ARGUMENTS_DROPPED`, because a call that has not reached `@Locked` yet may then only be delayed.
   */
  let isDeferred = false;
  const endsWithBody =
    target === method.wrapper && decoratedMethodsOf(place.homeObject, place.name).length === 1;
  const reruns = decoratedMethodsOf(place.homeObject, place.name).some(
    (one) => isLocked(one) && one.onCrash === 'rerun',
  );
  const job = new Job(locks, {
    isDynamic: false,
    place: method.options,
    everyMs: intervalMsOf(method),
    catchUpMs: decoratedMethodsOf(place.homeObject, place.name)
      .filter(isLocked)
      .findLast((one) => one.catchUpMs)?.catchUpMs,
    names: () => {
      const key = method.templates.map(({ text }) => text).join(' ');
      return [scheduleNameOf(place), key, storedNameOf(method, instance)].filter(
        (one): one is string => !!one,
      );
    },
    queues: method.onBusy === 'throw' || (method.options.waitMs ?? Infinity) === Infinity,
    identify: (planned, args) => ({ ...identityOf(declared, all, planned, args), endsWithBody, reruns }),
    hasFixedKey: () => declared.fixedKeys !== undefined,
    runDirectly: (args) =>
      scheduled(...withDate(method, { plannedAt: new Date(locks.clock.wallMs()) }, args)),
    async runPlanned(planned, args, tickOf) {
      const run = new WrappedRun(locks.clock, method.options.maxHoldMs);
      const ticks: JobTick[] = [];
      const call = new ScheduledCall(
        async (given, proceed) => {
          isDeferred ||= run.hasSettled;
          const tick = tickOf(given);
          ticks.push(tick);
          const all = withDate(method, planned, given);
          return await run.runTry(tick.id, tick.run, given, (beforeBody) => proceed(all, beforeBody));
        },
        (outer) => run.outerCall(outer),
      );
      await call.track(async () => {
        await scheduled(...args, call);
        if (!call.hasArrived && !isDeferred) warn('JOB_ARGUMENTS_DROPPED', { method: method.label });
        await run.ended().catch((error: unknown) => {
          if (!ticks.some((tick) => tick.hasLogged(error)))
            logger.error(isLockError(error) ? withCode(error) : error);
        });
      });
    },
  });
  addIntervalJob(locks, job);
  return job.onTick;
}

/** @throws {LockConfigInvalidError} a method has `catchUpMs` and no `@Cron`, or `onCrash` and no schedule */
export function requireSchedules(methods: readonly LockedMethod[]): void {
  for (const method of methods) {
    if (method.onCrash !== undefined && scheduleOf(method) === undefined)
      throw new LockConfigInvalidError(
        `@Locked on ${method.label} has onCrash, which works only with @Cron or @Interval. For the retry of a call, ` +
          'move it to @Idempotent.',
      );
    if (
      method.catchUpMs !== undefined &&
      (scheduleOf(method) === undefined || intervalMsOf(method) !== undefined)
    )
      throw new LockConfigInvalidError(
        `${method.label} has catchUpMs, which works only with @Cron. Add @Cron, or remove the option.`,
      );
  }
}

/**
 * Wraps the fully decorated method, so that the tick learns whether the outermost decorator succeeded or threw. The
 * scheduler's own callback would swallow the error. The wrapper keeps the method's name and metadata, which tracing
 * agents read.
 */
function asOuterCall(target: Method): Method {
  const wrapper = function (this: unknown, ...args: unknown[]): unknown {
    const call = args.at(-1);
    const run = (): unknown => target.apply(this, args);
    return call instanceof ScheduledCall ? call.outerCall(run) : run();
  };
  copyMetadata(target, wrapper);
  return Object.defineProperty(wrapper, 'name', { value: target.name });
}

/**
 * Builds the name of a job's ticks from its lock keys and its schedule. If another job has the same keys and schedule,
 * the name of the method and its provider replaces the schedule.
 */
function identityOf(
  job: DeclaredJob,
  all: readonly DeclaredJob[],
  planned: PlannedRun,
  args: readonly unknown[],
): JobIdentity {
  const keysOf = (one: DeclaredJob): string => {
    const { method, fixedKeys } = one;
    if (fixedKeys !== undefined) return fixedKeys;
    const keys = [method.keysOf(withDate(method, planned, args))]
      .flat()
      .map((key) => labelledKey(key).key)
      .join(' ');
    if (keys === method.templates.map(({ text }) => text).join(' ')) one.fixedKeys = keys;
    return keys;
  };
  const nameOf = ({ method, instance }: DeclaredJob): string => storedNameOf(method, instance);
  const keys = keysOf(job);
  const { label, options } = job.method;
  const others = all.filter(
    (one) =>
      (one.schedule === job.schedule || one.method.label === label) &&
      (unlessItThrows(() => keysOf(one)) ?? keys) === keys &&
      nameOf(one) !== nameOf(job),
  );
  return {
    name: others.some(({ schedule }) => schedule === job.schedule)
      ? `${keys} ${nameOf(job)}`
      : `${keys} (${job.schedule})`,
    formerName: `${keys} ${label}`,
    sharesFormerName: others.some(({ method }) => method.label === label),
    store: options.store,
    tenant: options.tenant,
    ttlMs: options.ttlMs,
  };
}

/**
 * Finds the class that declares a scheduled method. This is not always the nearest class that has the method: a class
 * decorator may have put a wrapper of an inherited method on a subclass. Such a wrapper is recognized by sharing the
 * parent's schedule metadata, whereas a real override declares its own.
 */
function placeOf(instance: object, name: string): Place | undefined {
  const places = chainOf(Object.getPrototypeOf(instance))
    .filter((homeObject) => Object.hasOwn(homeObject, name))
    .map((homeObject) => ({
      homeObject,
      name,
      method: Object.getOwnPropertyDescriptor(homeObject, name)?.value as Method,
    }));
  const [nearest] = places;
  const isLockedAt = ({ homeObject }: Place): boolean => decoratedMethodsOf(homeObject, name).some(isLocked);
  return places.find((one) => isLockedAt(one) && sharesSchedule(one, nearest as Place)) ?? nearest;
}

/**
 * Warns of a scheduled method that only calls locked methods. It looks protected, but every replica runs it, one after
 * another.
 */
function warnIfOnlyCallsLocked(place: Place, instance: object): void {
  const source = readMethodSource(place);
  if (!source || decoratedMethodsOf(place.homeObject, place.name).length > 0) return;
  const callees = nodesIn(source.body)
    .map((node) => (node.type === 'CallExpression' && pathOf(node.callee)) || [])
    .filter((path) => path[0] === 'this' && !/^log(ger)?$/i.test(path[1] ?? ''))
    .map((path) => {
      const name = path.at(-1) as string;
      const homeObject = chainOf(path.slice(1, -1).reduce<unknown>(fieldOf, instance)).find((one) =>
        Object.hasOwn(one, name),
      );
      return homeObject ? decoratedMethodsOf(homeObject, name) : [];
    });
  const first = callees[0]?.[0];
  if (!first || !callees.every((decorators) => decorators.length > 0 && decorators.every(isLocked))) return;
  warn('JOB_NOT_LOCKED', {
    job: `${labelOf(place.homeObject, place.name)} is scheduled and`,
    callee: first.label,
    advice: 'add @Locked with a key of its own to the scheduled method',
  });
}

/** Matches method calls, except for logging, provider lookups and error handling. */
const METHOD_CALLS = /(?<![lL]ogger|console)\.(?!(?:get|catch)\()([\w$]+)\(/g;

/**
 * Warns if the callback of a job created at run time only calls locked methods: it looks protected, but every replica
 * runs it. The callback's closure cannot be read, so the methods are matched by name.
 */
export function warnOfDynamicJob(callback: object, locked: readonly LockedMethod[]): void {
  if (typeof callback !== 'function') return;
  const calls = [...callback.name.matchAll(/^bound (.+)/g), ...String(callback).matchAll(METHOD_CALLS)];
  const callees = calls.map(([, called]) =>
    locked.find(
      ({ homeObject, name }) => name === called && decoratedMethodsOf(homeObject, name).every(isLocked),
    ),
  );
  if (!callees[0] || callees.includes(undefined)) return;
  warn('JOB_NOT_LOCKED', {
    job: 'It seems that a dynamic cron job',
    callee: callees[0].label,
    advice: 'create its callback with ScheduledJobs.oncePerTick()',
  });
}

/** Puts the planned time into a first parameter of the type `Date`. The scheduler itself passes no useful argument. */
function withDate(
  method: LockedMethod,
  { plannedAt }: Pick<PlannedRun, 'plannedAt'>,
  args: readonly unknown[],
): readonly unknown[] {
  const type = firstParameterType(method);
  // Compare by name too, because fake timers may replace the global Date after the class has been loaded.
  return type === Date || type?.name === 'Date' ? [plannedAt, ...args.slice(1)] : args;
}

/**
 * Warns if a method seems to expect the planned time in vain. A name or a default value is only a guess. Passing a date
 * on a guess would break `run(dryRun = false)`.
 */
function warnIfDateIsNotPassed(method: LockedMethod): void {
  if ((firstParameterType(method)?.name ?? 'Object') !== 'Object') return;
  const { name, pattern } = readMethodSource(method)?.parameters[0] ?? {};
  if (!name) return;
  const initial = pattern?.type === 'AssignmentPattern' ? pattern.right : undefined;
  const expectsDate = initial
    ? initial.type === 'NewExpression' &&
      pathOf(initial.callee)?.join() === 'Date' &&
      initial.arguments.length === 0
    : DATE_NAMES.test(name);
  if (expectsDate) warn('JOB_DATE_NOT_PASSED', { method: method.label, parameter: name });
}

function firstParameterType({ homeObject, name }: LockedMethod): { readonly name?: string } | undefined {
  return (
    Reflect.getMetadata('design:paramtypes', homeObject, name) as { readonly name?: string }[] | undefined
  )?.[0];
}
