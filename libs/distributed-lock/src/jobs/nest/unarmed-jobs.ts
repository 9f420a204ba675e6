// Finds the scheduled `@Locked` methods for which this library has created no once-per-tick `Job`. Such a method runs
// on every replica, or never. `DecoratedProviders` calls it at bootstrap, after the scheduler has registered its jobs.

import 'reflect-metadata';

import type { ModulesContainer } from '@nestjs/core';

import {
  providersOf,
  type NestProvider,
  enabledSchedules,
  scheduleKindOf,
  type ScheduleKind,
  unlessItThrows,
  isLocked,
  chainOf,
  isStaticHomeObject,
  decoratedMethodsOf,
  labelOf,
} from '../../nest/index.js';

/**
 * Marks a method for which a `Job` was created. It is reflect metadata, so that another copy of the package finds it
 * too.
 */
const HAS_JOB = Symbol.for('nestjs-distributed-lock/has-job');

export function markArmed(instance: object, name: string | symbol): void {
  Reflect.defineMetadata(HAS_JOB, true, instance, name);
}

const CAUSES = {
  override: {
    reason: 'It overrides a locked method and has no @Locked itself, so it runs on every replica.',
    advice: 'Add @Locked to it, with a key of its own if it calls the inherited method.',
  },
  scope: {
    reason: 'It never runs, because it is static or its provider is request-scoped.',
    advice: 'Make it an instance method of a singleton provider.',
  },
  metadata: {
    reason: 'It never runs, because a decorator above its schedule has dropped the metadata.',
    advice: 'Make @Cron or @Interval its topmost decorator.',
  },
  unknown: {
    reason: 'The scheduler has not registered it in a known way, so it runs on every replica or never.',
    advice: 'List its class under providers, do not replace the method, and use @nestjs/schedule 3 to 12.',
  },
} as const;

export function unarmedJobs(modules: ModulesContainer): string[] {
  const enabled = enabledSchedules(modules);
  if (enabled.length === 0) return [];
  const found = providersOf(modules).flatMap((one) => unlessItThrows(() => unarmedIn(one, enabled)) ?? []);
  return [...new Set(found)];
}

function unarmedIn(provider: NestProvider, enabled: readonly ScheduleKind[]): string[] {
  const { metatype, inject, isAlias } = provider;
  const instance: unknown = provider.instance;
  const type = typeof metatype === 'function' && !inject ? metatype : undefined;
  const object = typeof instance === 'object' && instance !== null ? instance : undefined;
  if (isAlias) return [];
  return [chainOf(object ? Object.getPrototypeOf(object) : type?.prototype), chainOf(type)].flatMap(
    (chain) => {
      const locked = chain.flatMap((homeObject) => decoratedMethodsOf(homeObject)).filter(isLocked);
      return [...new Set(locked.map(({ name }) => name))].flatMap((name) => {
        // Only the most derived method counts: an override without a schedule turns the inherited job off.
        const homeObject = chain.find((one) => Object.hasOwn(one, name));
        if (
          !homeObject ||
          (object && !isStaticHomeObject(homeObject) && Reflect.hasOwnMetadata(HAS_JOB, object, name))
        )
          return [];
        const own = decoratedMethodsOf(homeObject, name);
        const visible = scheduleKindOf(Reflect.get(homeObject, name));
        const kind = visible ?? own.map(({ wrapper }) => scheduleKindOf(wrapper)).find(Boolean);
        if (!kind || !enabled.includes(kind)) return [];
        let cause: keyof typeof CAUSES = 'unknown';
        if (isStaticHomeObject(homeObject) || !provider.isDependencyTreeStatic()) cause = 'scope';
        else if (!visible) cause = 'metadata';
        else if (!own.some(isLocked)) cause = 'override';
        const { reason, advice } = CAUSES[cause];
        return `${labelOf(homeObject, name)} is scheduled, but will not run once per tick. ${reason} ${advice}`;
      });
    },
  );
}
