// Generates programs in which several writers meet on one row, as plain data, for interleaved-run.ts: branches of `Promise.all()` under
// the row's lock, and a transaction of another program.
import { Column, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { seededRandom } from '../../../support/seed.js';

/** Each value begins with `v:`, which tells the application's parameters from those of the guard. */
@Entity()
@FencedBy('member:<id>')
export class Member {
  @PrimaryColumn({ type: 'varchar', length: 20 })
  id!: string;

  @Column({ type: 'varchar', length: 40, default: 'v:none' })
  plan!: string;

  @Column({ type: 'varchar', length: 40, default: 'v:none' })
  city!: string;

  @Column({ type: 'varchar', length: 40, default: 'v:none', unique: true })
  email!: string;

  @Column({ type: 'varchar', length: 40, default: 'v:none' })
  passwordHash!: string;

  @LockTokenColumn()
  lockToken!: number;
}

export const ID = 'a';
/** Another row has it. */
export const TAKEN_EMAIL = 'v:taken';

const COLUMNS = ['plan', 'city'] as const;
type Call = (manager: EntityManager, values: Partial<Member>) => Promise<unknown>;

const loadAndSave: Call = async (m, values) =>
  m.save(Object.assign(await m.findOneByOrFail(Member, { id: ID }), values));

export const MEMBER_CALLS = {
  'load, change and save': loadAndSave,
  'save unchanged': (m) => loadAndSave(m, {}),
  'save a duplicate': (m) => loadAndSave(m, { email: TAKEN_EMAIL }),
  'save a part': (m, values) => m.save(Member, { id: ID, ...values }),
  'save a part twice': async (m, values) => {
    await m.save(Member, { id: ID, ...values });
    return m.save(Member, { id: ID, ...values });
  },
  update: (m, values) => m.update(Member, { id: ID }, values),
  'update to a duplicate': (m) => m.update(Member, { id: ID }, { email: TAKEN_EMAIL }),
  delete: (m) => m.delete(Member, { id: ID }),
} satisfies Record<string, Call>;

export const OUTSIDE_STATEMENTS = {
  updates: `UPDATE member SET city = 'v:outside' WHERE id = '${ID}'`,
  deletes: `DELETE FROM member WHERE id = '${ID}'`,
  locks: `SELECT id FROM member WHERE id = '${ID}' FOR UPDATE`,
};

export interface MemberStep {
  readonly call: keyof typeof MEMBER_CALLS;
  readonly values: Partial<Member>;
  readonly inTransaction?: boolean;
}

export interface Interleaving {
  readonly branches: readonly (readonly MemberStep[])[];
  /** The branch that sends each statement, modulo the number of branches that still run. After the last entry, they take turns. */
  readonly order: readonly number[];
  /**
   * The transaction of another program. It begins and commits before the statements with these numbers. If a write comes first, it
   * commits while that write waits.
   */
  readonly outside?: {
    readonly does: keyof typeof OUTSIDE_STATEMENTS;
    readonly beginsAt: number;
    readonly commitsAt: number;
  };
}

/** Program number `index` of the current `SEED`. */
export function generateInterleaving(index: number): Interleaving {
  const random = seededRandom(`interleaving ${index}`);
  const below = (limit: number): number => Math.floor(random() * limit);
  const pick = <T>(values: readonly T[]): T => values[below(values.length)] as T;
  const some = <T>(most: number, make: () => T): T[] => Array.from({ length: 1 + below(most) }, make);
  const keysOf = <T extends object>(object: T) => Object.keys(object) as (keyof T)[];
  let values = 0;
  const step = (): MemberStep => ({
    call: random() < 0.4 ? 'load, change and save' : pick(keysOf(MEMBER_CALLS)),
    values: { [pick(COLUMNS)]: `v:${++values}` },
    inTransaction: random() < 0.2,
  });
  const beginsAt = below(4);
  return {
    branches: some(3, () => some(2, step)),
    order: some(12, () => below(6)),
    outside:
      random() < 0.7
        ? { does: pick(keysOf(OUTSIDE_STATEMENTS)), beginsAt, commitsAt: beginsAt + below(5) }
        : undefined,
  };
}
