// Starts a leader election for each `@Leading` method at bootstrap, and logs its terms. `DistributedLockModule`
// registers this provider.

import { Inject, Injectable, type OnApplicationBootstrap } from '@nestjs/common';
import { ModulesContainer } from '@nestjs/core';

import {
  describeDuration,
  hasCode,
  LockConfigInvalidError,
  type Lease,
  type LockEvent,
  warn,
} from '../../core/index.js';
import { LeaderElection, SHORT_TERM_MS } from '../scheduling/index.js';
import { LockService } from '../../locks/index.js';
import {
  EscapingLogger,
  providersOf,
  type NestProvider,
  prototypeOf,
  chainOf,
  instanceIdOf,
  labelOf,
} from '../../nest/index.js';
import { leadingMethodsOf, type LeadingMethod } from './leading.js';

const logger = new EscapingLogger('LeaderElection');

type Work = (lease: Lease) => Promise<unknown>;

interface Leader extends Omit<LeadingMethod, 'name'> {
  readonly work: Work;
}

@Injectable()
export class Campaigns implements OnApplicationBootstrap {
  /** Whether this process takes part in leader elections and recoveries: see the options `campaign` and `script`. */
  isEnabled = true;

  constructor(
    @Inject(ModulesContainer) private readonly modules: ModulesContainer,
    @Inject(LeaderElection) private readonly elections: LeaderElection,
    @Inject(LockService) locks: LockService,
  ) {
    locks.events.subscribeToRare(logTerms);
  }

  onApplicationBootstrap(): void {
    for (const { role, work, options } of this.#leaders()) this.elections.lead(role, work, options);
  }

  /** @throws {LockConfigInvalidError} a `@Leading` method cannot campaign */
  check(): void {
    this.#leaders();
  }

  #leaders(): Leader[] {
    if (!this.isEnabled) return [];
    // Keeps an election from starting twice, because one instance may be registered under several provider tokens.
    const seen = new Set<unknown>();
    return providersOf(this.modules).flatMap((provider) => {
      const instance: unknown = provider.instance;
      if (typeof instance !== 'object' || instance === null) return [];
      const homeObjects = chainOf(prototypeOf(instance)).filter((one) => leadingMethodsOf(one).length > 0);
      if (homeObjects.length === 0 || seen.has(instanceIdOf(instance))) return [];
      seen.add(instanceIdOf(instance));
      return homeObjects.flatMap((homeObject) => leadersOf(homeObject, instance, provider));
    });
  }
}

function leadersOf(homeObject: object, instance: object, provider: NestProvider): Leader[] {
  return leadingMethodsOf(homeObject).map(({ name, role, options }) => {
    if (!provider.isDependencyTreeStatic()) {
      throw new LockConfigInvalidError(
        `@Leading on ${labelOf(homeObject, name)}: the object is created for each request, and a leader has none. ` +
          'Move the method to a provider with the default scope.',
      );
    }
    const method = (instance as Record<string | symbol, Work>)[name];
    return { role, options, work: async (lease) => method?.call(instance, lease) };
  });
}

function logTerms(event: LockEvent): void {
  const { key: role } = event;
  if (event.type === 'term-began') logger.log(`This process leads "${role}" now, in term ${event.token}.`);
  if (event.type === 'term-overdue') {
    warn('LEADER_OVERDUE', { role });
  }
  if (event.type !== 'term-ended') return;
  const { ledMs, pauseMs, cause, requested } = event;
  const term = { role, duration: describeDuration(ledMs), pause: describeDuration(pauseMs) };
  if (hasCode(cause, 'LEASE_LOST')) warn('LEADER_LOST_ROLE', term);
  else if (cause !== undefined) warn('LEADER_FAILED', term, cause);
  else if (!requested && ledMs < SHORT_TERM_MS) {
    warn('LEADER_ENDED_EARLY', term);
  } else logger.log(`This process no longer leads "${role}".`);
}
