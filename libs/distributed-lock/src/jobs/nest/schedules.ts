// Makes a `@Locked` method that `@nestjs/schedule` calls run once per tick across all replicas.
// providers.ts installs it at boot. For the names of ticks, see
// docs/adr/0027-stored-identities.md.

import { isLockError, labelledKey, LockConfigInvalidError, warn } from '../../core/index.js';
import {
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
  type Method,
  storedNameOf,
  ScheduledCall,
  type PlannedRun,
  decoratedMethodsOf,
} from '../../nest/index.js';
import { checkFixedKey } from './fixed-keys.js';
import { Job, type JobIdentity, type JobTick } from './job.js';
import { addIntervalJob } from './job-list.js';
import { WrappedRun } from './tick-tries.js';
import { markArmed } from './unarmed-jobs.js';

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
    const callback = toCallback(target);
    checkFixedKey(place, callback);
    return callback;
  }
  const locks = locksFor(method, instance);
  const declared: DeclaredJob = { method, instance, schedule };
  const all = locks.runtime.parts.get('declared jobs', (): DeclaredJob[] => []);
  all.push(declared);
  markArmed(instance, name);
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

function firstParameterType({ homeObject, name }: LockedMethod): { readonly name?: string } | undefined {
  return (
    Reflect.getMetadata('design:paramtypes', homeObject, name) as { readonly name?: string }[] | undefined
  )?.[0];
}
