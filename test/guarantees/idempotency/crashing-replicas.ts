// Replicas of a Nest application that share their records. Each can stall or die without a word to the store.

import { Injectable, Logger, type ModuleMetadata } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  DistributedLockModule,
  type DistributedLockOptions,
  IdempotencyService,
  type IdempotencyStore,
  Idempotent,
  type IdempotentOptions,
  Locked,
  LockService,
  memoryStore,
} from 'nestjs-distributed-lock';
import { redisIdempotencyStore } from 'nestjs-distributed-lock/redis';
import type { RecordClaim } from 'nestjs-distributed-lock/store';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { deferred } from '../../support/deferred.js';
import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { TIMEOUT_MS } from '../../support/record-steps.js';
import type { RecordPlace } from '../../support/stores.js';

export const LEASE_MS = 120_000;
const LOCK_TTL_MS = LEASE_MS / 2;
export const STOPPED = 'IDEMPOTENCY_OUTCOME_UNKNOWN';
export type Replica = Awaited<ReturnType<Replicas['boot']>>;

export interface ReplicaOptions extends Pick<ModuleMetadata, 'imports'> {
  readonly call?: IdempotentOptions;
  readonly idempotency?: Partial<DistributedLockOptions['idempotency']>;
  readonly namespace?: string;
  /** Gives the replica stores of its own at this address, as an application names them. It then cannot die. */
  readonly address?: string;
}

/** The result of a call, or the code of its error. */
export const outcomeOf = (call: Promise<unknown>): Promise<unknown> =>
  call.catch((error: Error & { code?: string }) => error.code ?? error.message);

/** Create it inside `describe()`. Each test has a namespace of its own. */
export class Replicas {
  place!: RecordPlace;
  namespace = '';
  /** Gets the errors that any replica logs. */
  errors!: jest.SpyInstance;
  #store!: IdempotencyStore;
  readonly #opened = new Opened();

  constructor(start: () => Promise<RecordPlace>) {
    let tests = 0;
    beforeAll(async () => {
      this.place = await start();
      const url = this.place.place;
      this.#store = url?.startsWith('redis:')
        ? redisIdempotencyStore({ url, requirePersistence: false })
        : this.place.connect();
      await this.#store.open?.();
    });
    beforeEach(() => {
      this.namespace = `shop${(tests += 1)}`;
      this.errors = jest.spyOn(Logger.prototype, 'error').mockImplementation().mockClear();
      jest.spyOn(Logger.prototype, 'warn').mockImplementation();
    });
    afterAll(async () => {
      await this.#store.close();
      await this.place.stop();
    });
  }

  /** Its clock stands still, so it renews nothing. It has its own locks, as if those of the others had expired. */
  async boot({ call, idempotency, namespace = this.namespace, address, imports = [] }: ReplicaOptions = {}) {
    @Injectable()
    class Billing {
      @Idempotent('payment:<id>', { fingerprint: () => [], waitMs: 0, ...call })
      @Locked('invoice:<id>', { waitMs: LEASE_MS })
      async pay(id: string, work: () => unknown) {
        return await work();
      }
    }
    const clock = new ManualClock(Date.now());
    const lockStore = memoryStore({ clock });
    const connection = connectionTo(this.#store);
    const defaults = { leaseMs: LEASE_MS, ...idempotency?.defaults };
    const locking = DistributedLockModule.forRoot({
      store: address ?? lockStore,
      clock,
      namespace,
      shutdownGraceMs: 0,
      defaults: { ttlMs: LOCK_TTL_MS },
      idempotency: { ...idempotency, defaults, ...(!address && { store: connection.store }) },
    });
    const module = await Test.createTestingModule({
      imports: [locking, ...imports],
      providers: [Billing],
    }).compile();
    const app = await (imports.length > 0 ? module.createNestApplication() : module).init();
    const [calls, locks] = [app.get(IdempotencyService), app.get(LockService)];
    this.#opened.atEnd(async () => {
      connection.state.isCut = true;
      let isClosed = false;
      const closing = app.close().finally(() => (isClosed = true));
      while (!isClosed && !address) await clock.advance(1_000);
      await closing;
    });
    const pay = (work: () => unknown, id = '1') => outcomeOf(app.get(Billing).pay(id, work));

    /** Begins a payment whose work returns only after `finish()`. */
    const begin = async (id = '1') => {
      const [begun, finished] = [deferred(), deferred()];
      const outcome = pay(() => (begun.resolve(), finished.promise.then(() => 'paid by the owner')), id);
      await begun.promise;
      return { finish: () => (finished.resolve(), outcome) };
    };
    /** Ends the leases of this replica's records in the store. The replica does not notice. */
    const expire = async () => {
      for (const claim of connection.claims) {
        const { id, ownerId, keepMs, leaseMs } = claim;
        if ((await this.#store.renew({ id, ownerId, keepMs, leaseMs }, TIMEOUT_MS)) === 'lost') continue;
        // Unlike a renewal, the owner's repeated claim also tells the index of Redis when the lease ends.
        await this.#store.claim({ ...claim, leaseMs: this.#store.minLeaseMs }, TIMEOUT_MS);
        const hasLapsed = async () => (await this.#store.read(id, TIMEOUT_MS))?.state === 'lapsed';
        await until('the record has lapsed', hasLapsed);
      }
    };
    const die = async () => {
      await connection.idle();
      connection.state.isCut = true;
      await expire();
    };
    /** Takes a lock as another process would. */
    const occupy = (key: string) => {
      const other = new LockService({ stores: { default: lockStore }, clock, namespace });
      return other.acquire(key);
    };
    /** Outlasts the lease of the lock, and not that of the record. */
    const loseLock = () => clock.block(LOCK_TTL_MS);
    return { ...connection, loseLock, occupy, app, clock, calls, locks, pay, begin, expire, die };
  }
}

type Send = () => Promise<unknown>;

function connectionTo(shared: IdempotencyStore) {
  const claims: RecordClaim[] = [];
  const sent: string[] = [];
  const state = {
    isCut: false,
    nextClaim: undefined as ((send: Send) => Promise<unknown>) | undefined,
    beforeResolve: undefined as Send | undefined,
  };
  let pending = 0;
  const store = new Proxy(shared, {
    get(_, name) {
      const member: unknown = Reflect.get(shared, name);
      if (name === 'close' || name === 'open') return () => Promise.resolve();
      if (typeof member !== 'function') return member;
      if (!['claim', 'renew', 'settle', 'read', 'resolve', 'forget'].includes(String(name)))
        return member.bind(shared);
      return (...args: unknown[]) => {
        if (state.isCut) return Promise.reject(new Error('connection lost'));
        sent.push(String(name));
        const send = async () => {
          pending += 1;
          return (member.apply(shared, args) as Promise<unknown>).finally(() => (pending -= 1));
        };
        if (name === 'resolve' && state.beforeResolve) return state.beforeResolve().then(send);
        if (name !== 'claim') return send();
        claims.push(args[0] as RecordClaim);
        const { nextClaim } = state;
        state.nextClaim = undefined;
        return nextClaim ? nextClaim(send) : send();
      };
    },
  });
  /** Waits until the store has answered all commands, and those that follow from them. */
  const idle = async () => {
    do await new Promise((resolve) => setTimeout(resolve, 2));
    while (pending > 0);
  };
  return { store, claims, sent, state, idle };
}
