/* Plays a generated program on a `tx` of Prisma, and records what each step reports to the application. */
import { setImmediate as nextIteration } from 'node:timers/promises';

import type { PrismaClient } from '../prisma-client.js';
import type { Batch, Branches, Fault, Pause, Step } from './programs.js';

/** The times are those of a logical clock. */
export interface Report {
  readonly step: Exclude<Step, Pause>;
  /** The savepoints that it runs in. */
  readonly inside: readonly Report[];
  readonly startedAt: number;
  endedAt: number;
  /** `ok`, followed by what a batch has read, or else the code or name of the error. */
  outcome: string;
}

export const BALANCE = 10;
const MISSING = { id: -1 };

export async function pause(turns: number): Promise<void> {
  for (let turn = 0; turn < turns; turn += 1) await nextIteration();
}

export class Play {
  readonly reports: Report[] = [];
  #clock = 0;

  /** @param readsArgumentsLater an extended client copies the arguments a few microtasks after the call */
  constructor(
    private readonly readsArgumentsLater: boolean,
    private readonly onStep: () => void,
  ) {}

  /** It never rejects. */
  async branches(tx: PrismaClient, branches: Branches, inside: readonly Report[] = []): Promise<void> {
    await Promise.all(
      branches.map(async (steps) => {
        for (const step of steps) await this.#step(tx, step, inside);
      }),
    );
  }

  async #step(tx: PrismaClient, step: Step, inside: readonly Report[]): Promise<void> {
    this.onStep();
    if (step.kind === 'pause') return pause(step.turns);
    const report: Report = { step, inside, startedAt: (this.#clock += 1), endedAt: Infinity, outcome: '' };
    this.reports.push(report);
    report.outcome = await this.#send(tx, report).catch((error) => error.code ?? error.name);
    report.endedAt = this.#clock += 1;
  }

  async #send(tx: PrismaClient, report: Report): Promise<string> {
    const { step, inside } = report;
    if (step.kind === 'batch') return this.#batch(tx, step);
    if (step.kind === 'write') {
      const data = { id: step.row, balance: BALANCE };
      await this.#thenChange(
        tx.account.create({ data }).then(({ id }: typeof data) => `ok ${id}`),
        [data],
      );
    } else if (step.kind === 'reads')
      await tx.$transaction([tx.account.findFirstOrThrow({ where: MISSING }), tx.account.count()]);
    else
      await tx.$transaction(async (inner: PrismaClient) => {
        await this.branches(inner, step.branches, [...inside, report]);
        if (step.throws) throw new RangeError('declined');
      });
    return 'ok';
  }

  async #batch(tx: PrismaClient, { rows, fault }: Batch): Promise<string> {
    const created = rows.map((id) => ({ id, balance: BALANCE }));
    const where = { id: rows[0] as number };
    const operations = created.map((data) => tx.account.create({ data }));
    if (fault) operations.splice(fault.at, 0, faulty(tx, fault.kind, where.id));
    const read = () => tx.account.findUnique({ where });
    operations.push(read(), tx.account.update({ where, data: { balance: { increment: 1 } } }), read());
    const results = await this.#thenChange<({ balance: number } | null)[]>(
      tx.$transaction(operations),
      created,
    );
    return `ok ${results.at(-3)?.balance} ${results.at(-1)?.balance}`;
  }

  async #thenChange<T>(started: Promise<T>, data: readonly { balance: number }[]): Promise<T> {
    const change = () => data.forEach((one) => (one.balance = -1));
    if (this.readsArgumentsLater) setImmediate(change);
    else change();
    return started;
  }
}

function faulty(tx: PrismaClient, fault: Fault, existingId: number): unknown {
  if (fault === 'missing row') return tx.account.update({ where: MISSING, data: { balance: 0 } });
  return tx.account.create({ data: { id: existingId, balance: fault === 'duplicate key' ? 0 : 'none' } });
}
