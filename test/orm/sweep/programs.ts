/* The programs of the fault sweep. Each moves 10 from one account to another, on any ORM. */
import { Injectable } from '@nestjs/common';
import { Propagation, Transactional } from '@nestjs-cls/transactional';
import {
  type Attempt,
  CurrentAttempt,
  CurrentManager,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { unfenced } from 'nestjs-distributed-lock/typeorm';

import { newConnectionName, type Servers, startModule, type Wire, type Work } from '../payment-app.js';

export const PROGRAMS = [
  'transfer',
  'caughtSavepoint',
  'withoutLock',
  'transactional',
  'payment',
  'nestjsCls',
] as const;
export type Program = (typeof PROGRAMS)[number];
export const IDEMPOTENT_PROGRAMS: readonly Program[] = ['transactional', 'payment'];

export type Transfers = Awaited<ReturnType<typeof startTransfers>>;

export async function startTransfers(servers: Servers, wire: Wire) {
  const connectionName = newConnectionName();
  const orm = await wire(servers, connectionName);
  const Lock = Locked(['account:<0>', 'account:<1>']);
  /** The idempotency keys that the provider has got, by account. It charges once for each. */
  const charges = new Map<number, Set<string>>();

  const clsSavepoint = (_tx: unknown, work: Work): Promise<void> =>
    host.withTransaction(Propagation.Nested, () => work(host.tx));
  const ormSavepoint = orm.nested ?? clsSavepoint;

  async function move(tx: unknown, from: number, to: number): Promise<void> {
    await orm.write(tx, from, -10);
    await orm.write(tx, to, 10);
  }

  /** An optional bonus fails in its savepoint. It must leave nothing, and must not separate the writes around it. */
  async function moveWithBonus(
    tx: unknown,
    from: number,
    to: number,
    savepoint = ormSavepoint,
  ): Promise<void> {
    await orm.add(tx, from, -10);
    await savepoint(tx, async (inner) => {
      // The error that leaves the savepoint does not show a timeout.
      await Promise.allSettled([orm.add(inner, to, 1_000)]);
      throw new Error('no bonus');
    }).catch(() => undefined);
    await orm.add(tx, to, 10);
  }

  @Injectable()
  class Service {
    @Lock
    async transfer(from: number, to: number): Promise<void> {
      await orm.transactionUnderLock((tx) => move(tx, from, to));
    }

    @Lock
    async caughtSavepoint(from: number, to: number): Promise<void> {
      await orm.transactionWithoutLock(async (tx) => {
        await moveWithBonus(tx, from, to);
        await ormSavepoint(tx, async () => undefined).catch(() => undefined);
      });
    }

    async withoutLock(from: number, to: number): Promise<void> {
      await unfenced('nobody else has these accounts', () =>
        orm.transactionWithoutLock((tx) => move(tx, from, to)),
      );
    }

    @Idempotent('transactional:<0>', { transactional: true, fingerprint: false, waitMs: 0 })
    @Lock
    async transactional(from: number, to: number, @CurrentManager() tx?: unknown): Promise<void> {
      await moveWithBonus(tx, from, to);
    }

    @Idempotent('payment:<0>', { fingerprint: false, waitMs: 0 })
    @Lock
    async payment(from: number, to: number, @CurrentAttempt() attempt?: Attempt): Promise<void> {
      const charge = async (_input: unknown, key: string) =>
        void charges.set(from, new Set(charges.get(from)).add(key));
      await attempt!.step('charge', { from }, charge, { onUnknown: 'rerun', keyTtlMs: 3_600_000 });
      await attempt!.transaction('book', (tx: unknown) => moveWithBonus(tx, from, to));
    }

    @Transactional(connectionName)
    @Lock
    async nestjsCls(from: number, to: number): Promise<void> {
      await moveWithBonus(host.tx, from, to, orm.defersWrites ? ormSavepoint : clsSavepoint);
    }
  }

  const { module, host } = await startModule(servers, orm, connectionName, Service);
  return {
    orm,
    charges,
    locks: module.get(LockService),
    run: (program: Program, from: number, to: number): Promise<void> =>
      module.get(Service)[program](from, to),
    close: () => module.close().finally(() => orm.close()),
  };
}
