// Generates correct programs in which several owners take turns on the same rows, as plain data, for turn-runs.ts. Two tenants
// have rows with equal ids, and the owners load and write them in each form whose version the guard compares.
import type { EntityManager } from 'typeorm';

import { seededRandom } from '../../../support/seed.js';
import { Account, Line } from '../old-reads/accounts.js';

export const TENANTS = ['home', 'away'] as const;
export const IDS = ['a', 'b'] as const;
export type Tenant = (typeof TENANTS)[number];

type Load = (manager: EntityManager, id: string) => Promise<Account | null | undefined>;
const query = (manager: EntityManager, id: string) =>
  manager.createQueryBuilder(Account, 'one').where({ id });
const withLines = (relationLoadStrategy: 'join' | 'query'): Load => {
  return (m, id) => m.findOne(Account, { where: { id }, relations: { lines: true }, relationLoadStrategy });
};

export const LOADS = {
  'by id': (m, id) => m.findOneBy(Account, { id }),
  'in part': (m, id) => m.findOne(Account, { where: { id }, select: { id: true, paid: true } }),
  'without its id': async (m, id) => {
    const account = await m.findOne(Account, { where: { id }, select: { paid: true } });
    return account && Object.assign(account, { id });
  },
  'with joined lines': withLines('join'),
  'with queried lines': withLines('query'),
  'through its line': async (m, id) =>
    (await m.findOne(Line, { where: { id }, relations: { account: true } }))?.account,
  'among all': async (m, id) => (await m.find(Account)).find((one) => one.id === id),
  'with raw rows': async (m, id) => {
    const { entities, raw } = await query(m, id).getRawAndEntities();
    // The names of the raw columns reach the stored rows.
    return entities[0] && Object.assign(entities[0], { note: String(Object.keys(raw[0]).length) });
  },
  'as distinct': (m, id) => query(m, id).distinct().getOne(),
} satisfies Record<string, Load>;

/** @param account a loaded row, which may be of the other tenant @param n unique in the program */
type Write = (manager: EntityManager, account: Account, n: number) => Promise<unknown>;

export const WRITES = {
  save: (m, account, n) => m.save(Object.assign(account, { paid: account.paid + n })),
  'save unchanged': (m, account) => m.save(account),
  'save a copy': (m, { id, paid }, n) => m.save(Account, { id, paid: paid + n }),
  'save its line': async (m, { lines }, n) => lines?.[0] && m.save(Object.assign(lines[0], { paid: n })),
  update: (m, { id, paid }, n) => m.update(Account, id, { paid: paid + n }),
  'update its line': (m, { id }, n) => m.update(Line, id, { paid: n }),
  increment: (m, { id }, n) => m.increment(Account, { id }, 'paid', n),
  upsert: (m, { id, paid }, n) => m.upsert(Account, { id, paid: paid + n }, ['id']),
  'close and reopen': (m, { id }) => m.softDelete(Account, id).then(() => m.restore(Account, id)),
  replace: async (m, account, n) => {
    // Its lines stay, because remove() of a child row that is already gone is a known limit.
    const { id } = Object.assign(account, { lines: undefined });
    await (n % 2 === 0 ? m.remove(account) : m.delete(Account, id));
    return m.insert(Account, Object.assign(account, { id, paid: n }));
  },
} satisfies Record<string, Write>;

interface RowStep {
  readonly tenant: Tenant;
  readonly id: string;
  readonly n: number;
}

export type TurnStep =
  | ({ readonly kind: 'load'; readonly form: keyof typeof LOADS } & RowStep)
  /** Writes the object that the turn has last loaded under this id. With `undone`, its transaction rolls back. */
  | ({ readonly kind: 'write'; readonly form: keyof typeof WRITES; readonly undone: boolean } & RowStep)
  /** In `unfenced()`, gives the row the token of an earlier owner, as the restore of an archived row does. */
  | ({ readonly kind: 'restore' } & RowStep)
  /** A program without locks changes another column. */
  | ({ readonly kind: 'outsider' } & RowStep)
  /** The branches work on different ids. */
  | { readonly kind: 'parallel'; readonly branches: readonly (readonly TurnStep[])[] }
  /** Inside this turn: `nested` is a call of the same request, and otherwise another replica's. */
  | { readonly kind: 'turn'; readonly nested: boolean; readonly turn: Turn };

export interface Turn {
  readonly replica: 0 | 1;
  /** The tenant of its lock. Without one, the lock protects the rows of both. */
  readonly tenant: Tenant | undefined;
  readonly ids: readonly string[];
  readonly steps: readonly TurnStep[];
}

/** Program number `index` of the current `SEED`. */
export function generateTurns(index: number): readonly Turn[] {
  const random = seededRandom(`turns ${index}`);
  const chance = (share: number) => random() < share;
  const pick = <T>(values: readonly T[]): T => values[Math.floor(random() * values.length)] as T;
  const some = <T>(least: number, most: number, make: () => T): T[] =>
    Array.from({ length: least + Math.floor(random() * (most - least + 1)) }, make);
  const keysOf = <T extends object>(object: T) => Object.keys(object) as (keyof T)[];
  const hasTenantLocks = chance(0.4);
  let n = 0;

  /** A load, then perhaps a disturbance, and then writes. */
  function visit(lock: Omit<Turn, 'steps'>, id: string, mayNest: boolean): TurnStep[] {
    const row = (): RowStep => ({ tenant: lock.tenant ?? (chance(0.6) ? 'home' : 'away'), id, n: ++n });
    const load = (): TurnStep => ({ kind: 'load', form: pick(keysOf(LOADS)), ...row() });
    const write = (): TurnStep => ({
      kind: 'write',
      form: pick(keysOf(WRITES)),
      undone: chance(0.1),
      ...row(),
    });
    const between = (): TurnStep[] => {
      const inner = mayNest && chance(0.5) ? innerTurn(lock) : undefined;
      return inner
        ? [inner]
        : [chance(0.5) ? load() : { kind: pick(['restore', 'outsider'] as const), ...row() }];
    };
    return [load(), ...(chance(0.5) ? between() : []), ...some(1, 2, write)];
  }

  function innerTurn({ replica, tenant, ids }: Omit<Turn, 'steps'>): TurnStep | undefined {
    const free = tenant ? ids : IDS.filter((id) => !ids.includes(id));
    if (free.length === 0) return undefined;
    const nested = chance(0.5);
    const other = tenant && (tenant === 'home' ? 'away' : 'home');
    const lock = {
      replica: nested ? replica : ((1 - replica) as 0 | 1),
      tenant: other,
      ids: [pick(free)],
    } as const;
    // A nested call must not write a line that its caller has read before this lock, so it loads the line again.
    const reload: TurnStep = {
      kind: 'load',
      form: 'with joined lines',
      tenant: other ?? 'home',
      id: lock.ids[0],
      n: ++n,
    };
    return { kind: 'turn', nested, turn: { ...lock, steps: [reload, ...visit(lock, lock.ids[0], false)] } };
  }

  return some(2, 3, () => {
    const lock = {
      replica: pick([0, 1] as const),
      tenant: hasTenantLocks ? pick(TENANTS) : undefined,
      ids: chance(0.25) ? IDS : [chance(0.8) ? 'a' : 'b'],
    };
    const isParallel = lock.ids.length > 1 && chance(0.5);
    const visits = lock.ids.map((id) => visit(lock, id, !isParallel));
    return { ...lock, steps: isParallel ? [{ kind: 'parallel', branches: visits }] : visits.flat() };
  });
}
