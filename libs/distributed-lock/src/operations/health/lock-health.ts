// Reports the health of the lock store to `@nestjs/terminus`. The application's health controller calls it.

import { Inject, Injectable } from '@nestjs/common';
import type { HealthIndicatorResult, HealthIndicatorService } from '@nestjs/terminus';

import { LockService } from '../../locks/index.js';
import {
  type Duration,
  type OptionRules,
  readSettings,
  STORE_RULE,
  valueRule,
  withinTime,
  type LockEvent,
  type StoreName,
} from '../../core/index.js';
import { indicatorOf, INDICATORS } from './terminus-versions.js';

/** Which store to check, and the timeout. */
export interface LockHealthOptions {
  /** The name of the store to check. Default `default`. */
  readonly store?: StoreName;
  /** The store is reported as down after this time without a response. Default 1 000. */
  readonly timeoutMs?: Duration;
}

const RULES = {
  store: STORE_RULE,
  timeoutMs: valueRule('duration', 1_000),
} satisfies OptionRules<LockHealthOptions>;

/**
 * A `@nestjs/terminus` health indicator for the lock store. Add it to the `providers` of the module that has
 * the health check.
 *
 * - `down`: a test lock failed. The store is unavailable, read-only or out of memory, or denies a permission.
 *   Or a guarded database cannot record new owners.
 * - `degraded`: the store responds, but renewals of locks that are held have failed (`uncertainLeases`). Or
 *   this process does not campaign for a role, because its work as leader continues after its term
 *   (`overdueRoles`). Versions 10 and 11 of terminus lack this status, and report `up`, with the same details.
 *
 * @example
 * class HealthController {
 *   constructor(private readonly health: HealthCheckService, private readonly locks: LockHealthIndicator) {}
 *
 *   check() {
 *     return this.health.check([() => this.locks.check('locks')]);
 *   }
 * }
 */
@Injectable()
export class LockHealthIndicator {
  /** The store name of each uncertain lease, by the id from `leaseOf()`. */
  readonly #uncertain = new Map<string, string>();
  /** The store name of each role whose work has outlasted its term. */
  readonly #overdue = new Map<string, string>();

  constructor(
    @Inject(LockService) private readonly locks: LockService,
    @Inject(INDICATORS) private readonly indicators: HealthIndicatorService,
  ) {
    locks.events.subscribe((event) => this.#track(event));
  }

  /** @param name the name of this check in the response */
  async check<Name extends string>(
    name: Name,
    options: LockHealthOptions = {},
  ): Promise<HealthIndicatorResult<Name>> {
    const { store, timeoutMs } = readSettings('LockHealthIndicator', options, RULES);
    const indicator = indicatorOf(this.indicators, name);
    this.locks.runtime.storeNamed(store); // throws for an unknown store name
    const [storeProbe, fenceProbe] = await Promise.allSettled([
      withinTime(this.locks.clock, timeoutMs, () => this.locks.probe(store)),
      withinTime(this.locks.clock, timeoutMs, () => this.locks.fences.probe(timeoutMs)),
    ]);
    // The causes stay out of the response: health endpoints are often public.
    if (storeProbe.status === 'rejected')
      return indicator.down({ message: `The lock store "${store}" cannot grant locks.` });
    if (fenceProbe.status === 'rejected')
      return indicator.down({ message: 'A guarded database cannot record lock owners.' });
    const uncertainLeases = [...this.#uncertain.values()].filter((one) => one === store).length;
    const overdueRoles = [...this.#overdue].flatMap(([role, at]) => (at === store ? [role] : []));
    if (uncertainLeases + overdueRoles.length === 0) return indicator.up();
    const details = {
      ...(uncertainLeases > 0 && { uncertainLeases }),
      ...(overdueRoles.length > 0 && { overdueRoles }),
    };
    return indicator.degraded?.(details) ?? indicator.up(details);
  }

  #track(event: LockEvent): void {
    switch (event.type) {
      case 'lease-uncertain':
        return void this.#uncertain.set(leaseOf(event), event.store);
      case 'term-overdue':
        return void this.#overdue.set(event.key, event.store);
      case 'term-ended':
        return void this.#overdue.delete(event.key);
      case 'renewed':
      case 'released':
      case 'release-unanswered':
      case 'lease-lost':
        if (this.#uncertain.size > 0) this.#uncertain.delete(leaseOf(event));
    }
  }
}

function leaseOf({
  key,
  store,
  token,
}: {
  readonly key: string;
  readonly store: string;
  readonly token: number;
}): string {
  return `${store} ${token} ${key}`;
}
