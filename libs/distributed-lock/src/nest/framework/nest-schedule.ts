// Reads the private metadata of `@nestjs/schedule`, and hooks into its explorer and its registry.

import type { OnModuleInit } from '@nestjs/common';
import type { ModulesContainer } from '@nestjs/core';

import { wrapMethod } from '../../core/index.js';
import { metadataAt, type Place } from './nest-common.js';
import { CHANGED, type NestProvider, providersOf } from './nest-core.js';
import { classPrototypeOf, hasMembers } from './unless-it-throws.js';

/** The metadata key of the options of `@Cron()` in `@nestjs/schedule`. */
const CRON_OPTIONS = 'SCHEDULE_CRON_OPTIONS';
/** The metadata key of the options of `@Interval()` in `@nestjs/schedule`. */
const INTERVAL_OPTIONS = 'SCHEDULE_INTERVAL_OPTIONS';
/** The metadata key of the options of `@Timeout()` in `@nestjs/schedule`. */
const TIMEOUT_OPTIONS = 'SCHEDULE_TIMEOUT_OPTIONS';
/** The metadata key of the name in `@Cron(time, { name })` or `@Interval(name, ms)`. */
const SCHEDULER_NAME = 'SCHEDULER_NAME';
/**
 * `FIND_SCHEDULED` and `MAKE_SCHEDULED` name private methods of the schedule explorer in `@nestjs/schedule` 3 to 12.
 * The first finds a method's schedule, and the second creates the function that a timer calls.
 */
const FIND_SCHEDULED = 'lookupSchedulers';
const MAKE_SCHEDULED = 'wrapFunctionInTryCatchBlocks';

/** Whether the method has `@Cron()`. */
export function isCronJob(place: Place): boolean {
  return metadataAt(place, CRON_OPTIONS) !== undefined;
}

/** Whether the method has `@Timeout()`. */
export function isTimeoutJob(place: Place): boolean {
  return metadataAt(place, TIMEOUT_OPTIONS) !== undefined;
}

/** The time of `@Interval()`, in milliseconds. Undefined if the method has none. */
export function intervalMsOf(place: Place): number | undefined {
  return (metadataAt(place, INTERVAL_OPTIONS) as { readonly timeout: number } | undefined)?.timeout;
}

/** The name of a `@Cron()` or `@Interval()`, or else its declared time. Undefined if the method has neither decorator. */
export function scheduleOf(place: Place): string | undefined {
  const cron = metadataAt(place, CRON_OPTIONS) as { readonly cronTime?: string | Date } | undefined;
  const time = cron?.cronTime?.valueOf() ?? intervalMsOf(place);
  return time === undefined ? undefined : (scheduleNameOf(place) ?? String(time));
}

/** The name given to a `@Cron()` or `@Interval()`. */
export function scheduleNameOf(place: Place): string | undefined {
  return metadataAt(place, SCHEDULER_NAME) as string | undefined;
}

/** Whether both methods have their schedule from the same `@Cron()` or `@Interval()`. */
export function sharesSchedule(a: Place, b: Place): boolean {
  return [CRON_OPTIONS, INTERVAL_OPTIONS].every((key) => metadataAt(a, key) === metadataAt(b, key));
}

/** The schedules that have ticks, each named as the option of `ScheduleModule.forRoot()` that turns it off. */
export type ScheduleKind = 'cronJobs' | 'intervals';

export function scheduleKindOf(method: unknown): ScheduleKind | undefined {
  if (typeof method !== 'function') return undefined;
  if (Reflect.hasMetadata(CRON_OPTIONS, method)) return 'cronJobs';
  return Reflect.hasMetadata(INTERVAL_OPTIONS, method) ? 'intervals' : undefined;
}

/** The schedules that the application runs. Empty if it has no `ScheduleModule.forRoot()`. */
export function enabledSchedules(modules: ModulesContainer): ScheduleKind[] {
  type Explorer = { readonly moduleOptions?: Partial<Record<ScheduleKind, boolean>> } | undefined;
  // Assume that both kinds of schedule are enabled if the explorer's options cannot be read. Early versions of
  // `@nestjs/schedule` have no options, and in an unknown version we may not find the explorer.
  const explorers = explorersOf(modules).map(({ instance }) => instance as Explorer);
  if (explorers.length === 0 && cronJobsOf(modules) && hasScheduleModule(modules)) explorers.push(undefined);
  return (['cronJobs', 'intervals'] as const).filter((kind) =>
    explorers.some((explorer) => !explorer?.moduleOptions || explorer.moduleOptions[kind]),
  );
}

/** For `audit`: lets the scheduler find its methods. Their timers start only in `onApplicationBootstrap()`. */
export async function findScheduled(modules: ModulesContainer): Promise<void> {
  for (const { instance } of explorersOf(modules)) await (instance as OnModuleInit).onModuleInit();
}

function hasScheduleModule(modules: ModulesContainer): boolean {
  return modules.values().some(({ metatype }) => metatype.name === 'ScheduleModule');
}

function explorersOf(modules: ModulesContainer): NestProvider[] {
  return providersOf(modules).filter(({ metatype }) =>
    hasMembers(classPrototypeOf(metatype), FIND_SCHEDULED, MAKE_SCHEDULED),
  );
}

interface SchedulerRegistry {
  getCronJobs(): Map<string, { readonly _callbacks?: object[] }>;
}

function registriesOf(modules: ModulesContainer): SchedulerRegistry[] {
  return providersOf(modules).flatMap(({ metatype, instance }) =>
    hasMembers(classPrototypeOf(metatype), 'getCronJobs', 'doesExist') ? [instance as SchedulerRegistry] : [],
  );
}

/** The jobs in the `SchedulerRegistry`, each with its callback. Undefined if the application has no such registry. */
export function cronJobsOf(modules: ModulesContainer): [callback: object, job: object][] | undefined {
  const registries = registriesOf(modules);
  if (registries.length === 0) return undefined;
  return registries
    .flatMap((registry) => [...registry.getCronJobs().values()])
    .flatMap((job) => (job._callbacks ?? []).map((callback): [object, object] => [callback, job]));
}

export function hasUnreadableCronJob(modules: ModulesContainer): boolean {
  return registriesOf(modules).some((registry) =>
    [...registry.getCronJobs().values()].some((job) => !job._callbacks),
  );
}

/**
 * Calls `listener` before each further job is added to the `SchedulerRegistry`. It hooks into the registry's map, because
 * tests spy on `addCronJob()`.
 */
export function onCronJobAdded(
  modules: ModulesContainer,
  listener: (job: object, callbacks: readonly object[]) => void,
): void {
  for (const registry of registriesOf(modules)) {
    const jobs = registry.getCronJobs();
    wrapMethod(jobs, 'set', (_, set, name, job) => (listener(job, job._callbacks ?? []), set(name, job)), {
      isCopied: false,
    });
  }
}

/** What a timer of `@nestjs/schedule` calls. `this` is the `CronJob`, or the timer of an interval. */
export type ScheduledFunction = (this: unknown, ...args: unknown[]) => Promise<void>;
type Callable = (...args: unknown[]) => unknown;

interface ScheduleExplorer {
  [FIND_SCHEDULED]: (this: object, instance: object, name: string) => unknown;
  [MAKE_SCHEDULED]: (this: object, method: Callable, instance: object) => ScheduledFunction;
}

/** A method that the scheduler is about to register. */
export interface ScheduledMethod {
  readonly instance: object;
  readonly name: string;
  /** What the scheduler would call. Under instrumentation it is a wrapper, and not the function on the prototype. */
  readonly target: Callable;
  /** Wraps a function as the scheduler would: the callback calls it on `instance`, and logs its errors. */
  readonly toCallback: (method: Callable) => ScheduledFunction;
}

/**
 * Passes each scheduled method to `change`, which returns the callback for its timer.
 *
 * It patches the explorer's class, before Nest has created the instance. It is safe to call twice.
 *
 * @returns false if the application uses an unknown version of `@nestjs/schedule`
 */
export function changeScheduled(
  modules: ModulesContainer,
  change: (method: ScheduledMethod) => ScheduledFunction,
): boolean {
  const explorers = explorersOf(modules);
  for (const { metatype } of explorers) {
    const prototype = metatype?.prototype as ScheduleExplorer;
    // Patch only once. The `CHANGED` mark is set on the prototype as well as on our function, because a tracing agent
    // may wrap our function and so hide its mark.
    if (CHANGED in prototype || CHANGED in prototype[MAKE_SCHEDULED]) continue;
    Object.defineProperty(prototype, CHANGED, { value: true });
    // Only `FIND_SCHEDULED` gets the method's name. It calls `MAKE_SCHEDULED` synchronously, so a variable can pass the
    // name on.
    let name: string | undefined;
    wrapMethod(prototype, FIND_SCHEDULED, (_, find, ...args) => {
      name = args[1];
      try {
        return find(...args);
      } finally {
        name = undefined;
      }
    });
    wrapMethod(prototype, MAKE_SCHEDULED, (_, make, target, instance) => {
      const toCallback = (method: Callable): ScheduledFunction => make(method, instance);
      return name === undefined ? toCallback(target) : change({ instance, name, target, toCallback });
    });
    Object.assign(prototype[MAKE_SCHEDULED], { [CHANGED]: true });
  }
  return explorers.length > 0 || !hasScheduleModule(modules);
}
