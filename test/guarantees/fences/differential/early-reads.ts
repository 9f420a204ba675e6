// Generates programs that load a row before its lock and write under the lock. Each program is plain data that names
// its steps, and this file implements those steps.
import { Column, Entity, type EntityManager, PrimaryColumn, UpdateDateColumn, VersionColumn } from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { seededRandom } from '../../../support/seed.js';

abstract class WalletColumns {
  @PrimaryColumn('int') id!: number;
  @Column('int', { default: 1 }) tenantId!: number;
  @Column('varchar', { default: 'old name' }) name!: string;
  @Column('varchar', { default: 'OPEN' }) status!: string;
  @Column('int', { default: 100 }) balance!: number;
  @Column('int', { default: 0 }) visits!: number;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('wallet:<id>')
export class Wallet extends WalletColumns {}

/** A wallet with extra columns whose values are objects, or are set by TypeORM. */
@Entity()
@FencedBy('wallet:<id>')
export class RichWallet extends WalletColumns {
  @Column('decimal', { precision: 8, scale: 2, default: 1.5 }) rate!: string;
  @Column('simple-json', { nullable: true }) tags!: string[];
  @UpdateDateColumn() updatedAt!: Date;
  @VersionColumn({ default: 1 }) version!: number;
}

export const ENTITIES = { Wallet, RichWallet };

export interface Scene {
  readonly manager: EntityManager;
  readonly entity: typeof Wallet;
  readonly id: number;
}

/** The kinds of code that can load the row before the lock. */
export const READERS = ['an ownership guard', 'a webhook', 'a job', 'a locked job', 'a test'] as const;

export const SECOND_WRITERS = {
  withdraws: ({ manager, entity, id }) => manager.decrement(entity, { id }, 'balance', 30),
  freezes: ({ manager, entity, id }) => manager.update(entity, { id }, { status: 'FROZEN' }),
  'withdraws and freezes': ({ manager, entity, id }) =>
    manager.update(entity, { id }, { balance: 70, status: 'FROZEN' }),
} satisfies Record<string, (scene: Scene) => Promise<unknown>>;

/** What the locked method does before its write. */
export const OPENINGS = {
  nothing: async () => undefined,
  'checks that the row exists': ({ manager, entity, id }) => manager.existsBy(entity, { id }),
  'loads the id': ({ manager, entity, id }) =>
    manager.findOneOrFail(entity, { select: { id: true }, where: { id } }),
  'loads the row': ({ manager, entity, id }) => manager.findOneByOrFail(entity, { id }),
  'counts a visit': ({ manager, entity, id }) => manager.increment(entity, { id }, 'visits', 1),
} satisfies Record<string, (scene: Scene) => Promise<unknown>>;

export const CRITERIA = {
  id: ({ id }) => ({ id }),
  'id and tenant': ({ id }) => ({ id, tenantId: 1 }),
  'id and status': ({ id }) => ({ id, status: 'OPEN' }),
} satisfies Record<string, (old: Wallet) => object>;

type Write = (scene: Scene, old: Wallet, criteria: object) => Promise<unknown>;

/** Writes that use no value from the read before the lock. */
export const BLIND_WRITES = {
  'updates to a constant': ({ manager, entity }, _old, where) =>
    manager.update(entity, where, { status: 'CLOSED' }),
  'updates from a DTO': ({ manager, entity }, _old, where) =>
    manager.update(entity, where, { name: 'new', visits: 9 }),
  'saves a DTO': ({ manager, entity, id }) => manager.save(entity, { id, name: 'new' }),
  'upserts a DTO': ({ manager, entity, id }) => manager.upsert(entity, { id, name: 'new' }, ['id']),
  'sets the status twice': async ({ manager, entity, id }, _old, where) => {
    await manager.update(entity, where, { status: 'CLOSING' });
    await manager.update(entity, { id }, { status: 'CLOSED' });
  },
} satisfies Record<string, Write>;

const withdrawal = ({ manager, entity }: Scene, old: Wallet) =>
  manager
    .createQueryBuilder()
    .update(entity)
    .set({ balance: old.balance - 10 });

export const STALE_WRITES = {
  'updates from a copy': ({ manager, entity }, old, where) =>
    manager.update(entity, where, { ...old, name: 'new' }),
  'saves a copy': ({ manager, entity }, old) => manager.save(entity, { ...old, name: 'new' }),
  'saves the old object': ({ manager }, old) => manager.save(Object.assign(old, { name: 'new' })),
  'updates from the old balance': ({ manager, entity }, old, where) =>
    manager.update(entity, where, { balance: old.balance - 10 }),
  // The second writer also withdraws 30. After that, `save()` finds nothing to change in the next two cases, and sends
  // no UPDATE.
  'saves a withdrawal from the old balance': ({ manager, entity, id }, old) =>
    manager.save(entity, { id, balance: old.balance - 30 }),
  'saves a withdrawal in the old object': ({ manager }, old) =>
    manager.save(Object.assign(old, { balance: old.balance - 30 })),
  'saves a tag that it adds to the old object': ({ manager }, old) => {
    (old as RichWallet).tags?.push('b');
    return manager.save(old);
  },
  'builds an update from the old balance, with andWhere()': (scene, old, where) =>
    withdrawal(scene, old).where({ id: scene.id }).andWhere(where).execute(),
  'builds an update from the old balance, with SQL': (scene, old, where) => {
    const { driver } = scene.manager.dataSource;
    const conditions = Object.keys(where).map((name) => `${driver.escape(name)} = :${name}`);
    return withdrawal(scene, old).where(conditions.join(' AND '), where).execute();
  },
} satisfies Record<string, Write>;

export const WRITES: Record<keyof typeof BLIND_WRITES | keyof typeof STALE_WRITES, Write> = {
  ...BLIND_WRITES,
  ...STALE_WRITES,
};

export interface EarlyRead {
  readonly entity: keyof typeof ENTITIES;
  readonly reader: (typeof READERS)[number];
  /** Another writer, which takes the lock and changes the row between the early read and the locked method. */
  readonly secondWriter?: keyof typeof SECOND_WRITERS | undefined;
  /** True if the code that has loaded the row calls the second writer itself. */
  readonly isInSameContext?: boolean;
  readonly opening: keyof typeof OPENINGS;
  readonly write: keyof typeof WRITES;
  readonly criteria: keyof typeof CRITERIA;
  readonly inTransaction?: boolean;
}

/**
 * Predicts the guard's decision: true if the program's write sets a column that the second writer has changed, and that
 * the program has not read again.
 */
export function overwritesChange({ secondWriter, write, opening }: EarlyRead): boolean {
  if (!secondWriter) return false;
  if (/copy|object/.test(write)) return true;
  if (opening === 'loads the row') return false;
  if (write.includes('balance')) return secondWriter.includes('withdraws');
  return /constant|status/.test(write) && secondWriter.includes('freezes');
}

/**
 * Generates program number `index` of the current `SEED`. It avoids programs with a lost update that the guard is
 * known not to reject.
 */
export function generateEarlyRead(index: number): EarlyRead {
  const random = seededRandom(`early read ${index}`);
  const pick = <T>(values: readonly T[]): T => values[Math.floor(random() * values.length)] as T;
  const keyOf = <T extends object>(object: T) => pick(Object.keys(object) as (keyof T)[]);
  const write = keyOf(WRITES);
  const opening = keyOf(OPENINGS);
  // Avoid two lost updates that the guard cannot detect. If the balance is read again under the lock, the guard cannot
  // tell which read a computed value comes from. Nor can it tell a copy without a `Date` or JSON value from a write
  // that sets values back on purpose.
  const entity = keyOf(ENTITIES);
  const isUnprovenCopy = write.includes('copy') && entity === 'Wallet';
  const hidesSource =
    opening === 'loads the row' && (write.includes('from the old balance') || isUnprovenCopy);
  // Avoid a method that increments `visits` and then saves the old row. That undoes its own increment, with or without
  // the library.
  const undoesOwnWrite = opening === 'counts a visit' && /copy|object/.test(write);
  return {
    entity,
    reader: pick(READERS),
    secondWriter: random() < 0.6 ? keyOf(SECOND_WRITERS) : undefined,
    isInSameContext: random() < 0.3,
    opening: hidesSource || undoesOwnWrite ? 'nothing' : opening,
    write,
    criteria: keyOf(CRITERIA),
    inTransaction: random() < 0.3,
  };
}
