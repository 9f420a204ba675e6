// Builds an entity with selectable configuration mistakes, and checks that it is fenced once the guard's advice has
// been followed.
import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, type ColumnOptions, Entity, PrimaryColumn, type QueryRunner } from 'typeorm';

import type { Owners } from '../../../support/owners.js';
import { apart, outcomeOf } from '../early-reads/contention.js';

export type Bill = new () => { id: number; number: number; due: number };

interface Model {
  readonly key?: string | null;
  readonly hasToken?: boolean;
  /** Options of the column `number`. */
  readonly number?: ColumnOptions;
  readonly acceptCascades?: string;
}

export function bill({ key = 'bill:<number>', hasToken = true, number, acceptCascades }: Model = {}): Bill {
  @Entity('bill')
  class Row {
    @PrimaryColumn('int') id!: number;
    @Column({ type: 'int', default: 1, ...number }) number!: number;
    @Column('int', { default: 100 }) due!: number;
  }
  if (key) FencedBy(key, { acceptCascades })(Row);
  if (hasToken) LockTokenColumn()(Row.prototype, 'lockToken');
  return Row;
}

export const sql =
  (...statements: string[]) =>
  async (runner: QueryRunner) => {
    for (const statement of statements) await runner.query(statement);
  };

export const firstLock = async (owners: Owners) =>
  (await owners.add()).locks.withLock('bill:1', () => undefined);

/** Runs `work` on a DataSource without the guard, as TypeORM's command line runs a migration. */
export async function migration(owners: Owners, work: (runner: QueryRunner) => Promise<unknown>) {
  const runner = (await owners.add({ plain: true })).dataSource.createQueryRunner();
  await work(runner).finally(() => runner.release());
}

/** Starts two replicas, and checks that a paused owner cannot overwrite its successor. */
export async function expectFenced(owners: Owners, Row: Bill, replica = () => owners.add()) {
  const [paused, successor] = [await replica(), await replica()];
  const old = await owners.hold(paused, 'bill:1');
  const current = await owners.takeOver(old, successor);
  await apart(() => current.run(() => successor.repository(Row).update(1, { due: 70 })));
  const stale = apart(() => old.run(() => paused.repository(Row).update(1, { due: 105 })));
  expect(await outcomeOf(stale)).toBe('FENCED_OUT');
  expect(await successor.repository(Row).find()).toMatchObject([{ due: 70 }]);
}

export const addBill = sql('INSERT INTO bill (id) VALUES (1)');
