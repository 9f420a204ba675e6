import { setImmediate as tick, setTimeout as sleep } from 'node:timers/promises';

import type { DataSource, EntityManager } from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';
import { fencedTransaction, unfenced, type FencedTransactionOptions } from 'nestjs-distributed-lock/typeorm';

import { Invoice } from '../../../support/invoices.js';
import { elsewhere, type Owner, type Owners } from '../../../support/owners.js';
import { SYNCHRONOUS_TURNS } from '../../../support/waiting-sessions.js';

type Isolation = NonNullable<FencedTransactionOptions['isolation']>;
type Name = 'A' | 'B';

/** How both owners work in an interleaving: each takes the lock, reads the row, appends its name to it and commits. */
export interface WayOfWorking {
  readonly isolation: Isolation;
  /** Whether the row is read in the transaction that writes it, or before that begins. */
  readonly reads: 'inside' | 'before';
  readonly begins: 'transaction()' | 'fencedTransaction()' | 'before the lock' | 'and reads before the lock';
  /** Without guards, the same steps show the fault that guards prevent. */
  readonly guards: boolean;
  readonly path?: ReadModifyWrite;
}

export interface ReadModifyWrite {
  read(manager: EntityManager, id: string): Promise<string>;
  write(manager: EntityManager, id: string, seen: string, name: Name): Promise<unknown>;
}

const APPEND_NAME: ReadModifyWrite = {
  read: async (manager, id) => (await manager.findOneByOrFail(Invoice, { id })).status,
  write: (manager, id, seen, name) => manager.update(Invoice, { id }, { status: seen + name }),
};

/** The result: the final row, and the owners whose commit succeeded. */
export interface Played {
  readonly row: string;
  readonly committed: string;
  readonly failures: readonly string[];
}

/** Most steps finish within this time, which saves querying the database for blocked sessions. */
const LOOK_EVERY_MS = 4;
const STEPS_EACH = 4; // acquire, read, write, commit

/** All orders in which the steps of A and B can come; A, who takes the lock first, gets the lower token. */
export function orders(a = STEPS_EACH, b = STEPS_EACH): readonly string[] {
  if (a === 0 || b === 0) return ['A'.repeat(a) + 'B'.repeat(b)];
  const withA = orders(a - 1, b).map((rest) => `A${rest}`);
  if (a === STEPS_EACH) return withA;
  return [...withA, ...orders(a, b - 1).map((rest) => `B${rest}`)];
}

/** One owner, who takes a step whenever the order says so. */
class Player {
  #allowed = 0;
  #taken = 0;
  #finished = 0;
  #ended = false;
  /** Between the begin and the end of its transaction. */
  inside = false;
  #wake: () => void = () => undefined;
  #idle: () => void = () => undefined;

  /** True while a step has begun and not finished, because it is blocked in the database or still in flight. */
  get busy(): boolean {
    return !this.#ended && this.#taken > this.#finished;
  }

  /** Lets the next step begin; resolves when all that were begun are finished. */
  step(): Promise<void> {
    if (this.#ended) return Promise.resolve();
    this.#allowed += 1;
    const idle = new Promise<void>((resolve) => (this.#idle = resolve));
    this.#wake();
    return idle;
  }

  /** Called by the work before each step. */
  async turn(): Promise<void> {
    this.#finished = this.#taken;
    if (this.#allowed === this.#taken) {
      this.#idle();
      await new Promise<void>((resolve) => (this.#wake = resolve));
    }
    this.#taken += 1;
  }

  end(): void {
    this.#ended = true;
    this.#idle();
  }
}

/** Plays orders of steps, with two owners of one lock on one row. */
export class Stage {
  constructor(
    private readonly owners: Owners,
    private readonly pair: Readonly<Record<Name, Owner>>,
    /** Counts the sessions that wait for another one. Null if only one transaction can be open. */
    private readonly waiting: (() => Promise<number>) | null,
  ) {}

  async play(order: string, way: WayOfWorking, id: string): Promise<Played> {
    const players = { A: new Player(), B: new Player() };
    const leases: Lease[] = [];
    const parts = (['A', 'B'] as const).map((name) => this.#work(name, players[name], leases, way, id));
    const outcomes = Promise.allSettled(parts);
    for (const name of order as Iterable<Name>) await this.#step(players[name], Object.values(players));
    const [a, b] = await outcomes;
    for (const lease of leases) await lease.release();
    const row = await (way.path ?? APPEND_NAME).read(this.pair.A.dataSource.manager, id);
    const committed = [a?.status === 'fulfilled' ? 'A' : '', b?.status === 'fulfilled' ? 'B' : ''].join('');
    const failures = [a, b].flatMap((each) => (each?.status === 'rejected' ? nameOf(each.reason) : []));
    return { row, committed, failures };
  }

  /** Until the step is done, or all whose steps are not done wait in the database. */
  async #step(player: Player, all: readonly Player[]): Promise<void> {
    let done = false;
    const finishing = player.step().then(() => (done = true));
    let turns = 0;
    do {
      await (this.waiting ? Promise.race([finishing, sleep(LOOK_EVERY_MS)]) : tick());
      turns += 1;
    } while (!done && !(await this.#areStuck(all, turns)));
  }

  async #areStuck(players: readonly Player[], turns: number): Promise<boolean> {
    const busy = players.filter((player) => player.busy).length;
    if (this.waiting) return (await this.waiting()) >= busy;
    return turns > SYNCHRONOUS_TURNS && players.some(({ inside }) => inside);
  }

  async #work(name: Name, player: Player, leases: Lease[], way: WayOfWorking, id: string): Promise<void> {
    const owner = this.pair[name];
    const { path = APPEND_NAME } = way;
    const read = (manager: EntityManager): Promise<string> => path.read(manager, id);
    try {
      await player.turn();
      if (way.begins.endsWith('before the lock'))
        return await owner.dataSource.transaction(way.isolation, async (manager) => {
          player.inside = true;
          if (way.begins.startsWith('and reads')) await read(manager);
          for (const { qualifiedKey: key, ownerId } of leases)
            await this.owners.store.release({ key, ownerId, keepForMs: 0 }, 1_000);
          await owner.locks.withLock(
            `invoice:${id}`,
            { ttlMs: 120_000, transaction: manager },
            async (lease) => {
              leases.push(lease);
              await player.turn();
              const seen = await read(manager);
              await player.turn();
              await path.write(manager, id, seen, name);
            },
          );
          await player.turn();
        });
      const lease = await this.#acquire(owner, leases.at(-1), id);
      leases.push(lease);
      await lease.run(async () => {
        await player.turn();
        const before = way.reads === 'before' ? await read(owner.dataSource.manager) : null;
        if (before !== null) await player.turn();
        const work = async (manager: EntityManager): Promise<void> => {
          player.inside = true;
          const seen = before ?? (await read(manager));
          if (before === null) await player.turn();
          await path.write(manager, id, seen, name);
          await player.turn();
        };
        const run = (): Promise<void> => begin(owner.dataSource, way, work);
        await (way.guards ? run() : unfenced('to see what happens', run));
      });
    } finally {
      player.inside = false;
      player.end();
    }
  }

  #acquire(owner: Owner, current: Lease | undefined, id: string): Promise<Lease> {
    if (current) return this.owners.takeOver(current, owner);
    return elsewhere(() => this.owners.hold(owner, `invoice:${id}`));
  }
}

function begin(
  dataSource: DataSource,
  { begins, isolation }: WayOfWorking,
  work: (manager: EntityManager) => Promise<void>,
): Promise<void> {
  if (begins === 'transaction()') return dataSource.transaction(isolation, work);
  return fencedTransaction(work, { dataSource, isolation });
}

/** Our error code or the driver's, or the whole error if there is none. */
function nameOf(error: unknown): string {
  const { code, driverError } = error as { code?: string; driverError?: { code?: string } };
  return code ?? driverError?.code ?? String(error);
}
