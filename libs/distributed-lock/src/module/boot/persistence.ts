// Fails the boot if the records or the ticks of the application are in a store that forgets them in a restart.
// `DistributedLockModule` registers this provider, and the `audit` command reads it.

import { Inject, Injectable, type OnApplicationBootstrap, type OnModuleInit } from '@nestjs/common';
import { ModulesContainer } from '@nestjs/core';

import { LockService } from '../../locks/index.js';
import { rejectMistakes } from '../../core/index.js';
import { IdempotencyService } from '../../idempotency/index.js';
import { type NestProvider, providersOf, cronJobsOf, idempotencyOf } from '../../nest/index.js';
import { Job } from '../../jobs/nest/index.js';
import { DecoratedProviders } from './providers.js';

/** The injection token of {@link RequiredPersistence}. It is a symbol, because there may be two copies of this package. */
export const PERSISTENCE = Symbol.for('nestjs-distributed-lock/persistence');

/** Only the Redis stores have this check. */
interface CheckedStore {
  readonly kind: string;
  readonly persistence?: { mistake(): Promise<string | undefined> };
}

@Injectable()
export class RequiredPersistence implements OnModuleInit, OnApplicationBootstrap {
  readonly #results = new Map<CheckedStore, Promise<string | undefined>>();

  constructor(
    @Inject(ModulesContainer) private readonly modules: ModulesContainer,
    @Inject(LockService) private readonly locks: LockService,
    @Inject(DecoratedProviders) private readonly providers: DecoratedProviders,
  ) {}

  /** Runs before the workers of queues start. */
  async onModuleInit(): Promise<void> {
    rejectMistakes(await this.mistakes());
  }

  /** The application may have added jobs in its own `onModuleInit()`. */
  async onApplicationBootstrap(): Promise<void> {
    rejectMistakes(await this.mistakes());
  }

  /** Checks each store only once. */
  async mistakes(): Promise<readonly string[]> {
    for (const store of [...this.#recordStores(), ...this.#tickStores()])
      if (store.persistence && !this.#results.has(store))
        this.#results.set(store, store.persistence.mistake());
    const results = await Promise.all(this.#results.values());
    return [...new Set(results.flatMap((mistake) => mistake ?? []))];
  }

  #recordStores(): readonly CheckedStore[] {
    const store = idempotencyOf(this.locks.self)?.service.store;
    if (!store) return [];
    return this.providers.calls.length > 0 || providersOf(this.modules).some(injectsIdempotency)
      ? [store]
      : [];
  }

  /** Without `catchUpMs`, no replica starts a tick of the past because its tick marker is missing. */
  #tickStores(): readonly CheckedStore[] {
    const ofMethods = this.providers.lockedMethods.map(({ catchUpMs, options }) => ({
      catchUpMs,
      place: options,
    }));
    const ofCallbacks = (cronJobsOf(this.modules) ?? []).flatMap(
      ([callback]) => Job.of(callback)?.definition ?? [],
    );
    return [...ofMethods, ...ofCallbacks]
      .filter(({ catchUpMs }) => catchUpMs !== undefined)
      .map(({ place }) => this.locks.self.runtime.storeNamed(place.store));
  }
}

/** Nest has resolved the dependencies of classes and factories by now. */
function injectsIdempotency(provider: NestProvider): boolean {
  const properties = provider.getPropertiesMetadata()?.map(({ wrapper }) => wrapper) ?? [];
  return [...(provider.getCtorMetadata() ?? []), ...properties].some(
    (dependency) => dependency?.token === IdempotencyService,
  );
}
