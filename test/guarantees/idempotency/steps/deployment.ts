// Replicas of a Nest application that share their stores, a manual clock and a provider.

import { Injectable, Logger, type Type } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  type Attempt,
  CurrentAttempt,
  DistributedLockModule,
  type DistributedLockOptions,
  IdempotencyService,
  Idempotent,
  type IdempotentOptions,
  Locked,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { connectionTo } from './faulty-store.js';
import { Provider, told, WITH_KEYS } from './provider.js';

export type Body = (attempt: Attempt, id: string, card: string) => Promise<unknown>;
export const UNFINISHED = 'IDEMPOTENCY_UNFINISHED';
export const [SWEEP_MS, LEASE_MS, HOUR_MS] = [5_000, 30_000, 3_600_000];
export const unchanged: MethodDecorator = () => undefined;

export function billingWith(
  body: Body,
  options: IdempotentOptions = {},
  above = unchanged,
  key = 'payment:<id>',
) {
  @Injectable()
  class Billing {
    @above
    @Idempotent(key, { recover: true, ...options })
    @Locked('invoice:<id>', { waitMs: 0 })
    async pay(id: string, card = 'visa', @CurrentAttempt() attempt?: Attempt) {
      return body(attempt!, id, card);
    }
  }
  return Billing;
}

export const logged: string[] = [];
/**
 * The codes of the logged warnings and errors, except `CALL_PENDING`, which is logged after each failed first attempt.
 */
export const codes = () => logged.flatMap((line) => /^\[(?!CALL_PENDING)(\w+)\]/.exec(line)?.[1] ?? []);
beforeEach(() => {
  logged.length = 0;
  for (const level of ['warn', 'error'] as const)
    jest.spyOn(Logger.prototype, level).mockImplementation((line) => void logged.push(String(line)));
});

export function deployment(options: Partial<DistributedLockOptions> = {}) {
  const clock = new ManualClock();
  const [records, store] = [memoryIdempotencyStore({ clock, maxRecords: 30_000 }), memoryStore({ clock })];
  const provider = new Provider();
  const booked: string[] = [];
  const body: Body = async (attempt, id, card) => {
    await attempt.step('charge', { card }, provider.charge, WITH_KEYS);
    booked.push(id);
  };
  async function start(providers: Type[], imports: Type[] = [], own: Partial<DistributedLockOptions> = {}) {
    const connection = connectionTo(records);
    const idempotency = { ...options.idempotency, store: connection.store };
    const defaults = { store, clock, namespace: 'shop' };
    const locks = DistributedLockModule.forRoot({ ...defaults, ...options, ...own, idempotency });
    const app = await Test.createTestingModule({ imports: [locks, ...imports], providers }).compile();
    await app.init();
    return { ...connection, app, calls: app.get(IdempotencyService), locks: app.get(LockService) };
  }
  async function boot(Billing = billingWith(body), more: Type[] = []) {
    const replica = await start([Billing, ...more]);
    return { ...replica, pay: (id = '1', card?: string) => told(replica.app.get(Billing).pay(id, card)) };
  }
  return { clock, provider, booked, body, boot, start };
}
