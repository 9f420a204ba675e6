// Runs a generated application without the guard, observing and enforcing, on the same rows, and reports what differs.
import { isDeepStrictEqual } from 'node:util';

import type { DataSource } from 'typeorm';

import type { TestDatabase } from '../../../../support/databases.js';
import { type Owner, Owners } from '../../../../support/owners.js';
import { describeStep, type Step } from '../programs.js';
import { Tables } from '../tables.js';
import { callsIn, UPSERT } from '../trace.js';
import { type Application, type Request, simplerApplications } from './applications.js';
import { ENTITIES, insertReminders, resetRows, storedRows } from './model.js';
import { type Mode, type Observed, RunningApplication } from './running-application.js';

type Trace = Observed & { readonly rows: readonly string[] };

export interface Difference {
  readonly mode: Mode;
  /** With only the request that differs. */
  readonly application: Application;
  /** The request succeeds in plain TypeORM, and fails with the guard. */
  readonly isRejected: boolean;
  /** The first entry that differs, for each part of the trace. */
  readonly parts: readonly string[];
}

export const call = (name: string): Step => ({ kind: 'call', call: name, id: 'a', n: 1 });

const STALE_WRITES: readonly Step[] = [
  call('update Invoice with an instance'),
  call('update Payer with a plain object'),
  call('save Payer with an instance'),
  call('upsert Payer with an instance'),
  call('remove Receipt with an instance'),
  call('repository.delete()'),
  // No statement fails here, so only the ROLLBACK keeps the note out.
  { kind: 'transaction', style: 'callback', steps: [call('insert a note'), call('save unchanged')] },
];

export class Comparison {
  /** The listeners and subscriber methods that TypeORM has called so far. */
  readonly calledHooks = new Set<string>();

  private constructor(
    private readonly owners: Owners,
    private readonly successor: Owner,
    private readonly tables: Tables,
    private readonly plain: DataSource,
  ) {}

  static async on(database: TestDatabase): Promise<Comparison> {
    const owners = await Owners.on(database, ENTITIES);
    const plain = await database.connect({ entities: ENTITIES, cache: true });
    await plain.queryResultCache?.synchronize();
    await insertReminders(plain);
    return new Comparison(owners, await owners.add(), await Tables.of(database), plain);
  }

  async differences(
    application: Application,
    modes: readonly Mode[] = ['observe', 'enforce'],
  ): Promise<Difference[]> {
    const expected = await this.#traces(application, 'unguarded');
    for (const event of expected.flatMap(({ events }) => events))
      this.calledHooks.add(event.replace(/ .*/s, ''));
    const found: Difference[] = [];
    for (const mode of modes) {
      const actual = await this.#traces(application, mode);
      for (const [i, request] of application.requests.entries()) {
        const [plain, guarded] = [expected[i], actual[i]] as [Trace, Trace];
        const parts = differingParts(comparable(plain, request), comparable(guarded, request));
        const isRejected = plain.outcome[0] === 'ok' && guarded.outcome[0] !== 'ok';
        if (parts.length > 0)
          found.push({ mode, application: { ...application, requests: [request] }, isRejected, parts });
      }
    }
    return found;
  }

  /** Removes extensions for as long as a difference remains. */
  async shrink(found: Difference): Promise<Difference> {
    for (const simpler of simplerApplications(found.application)) {
      const [difference] = await this.differences(simpler, [found.mode]);
      if (difference) return this.shrink(difference);
    }
    return found;
  }

  /** Lets a stale owner write in several ways. Returns those that were not rejected, and the rows if they have changed. */
  staleWrites(application: Application): Promise<string[]> {
    return this.#with(application, 'enforce', async (running) => {
      await this.#reset();
      const before = await this.#rows();
      const faults = [];
      for (const step of STALE_WRITES) {
        const lease = await running.locks.acquire('invoice:a', { ttlMs: 600_000 });
        await (await this.owners.takeOver(lease, this.successor)).release();
        const { outcome } = await lease.run(() => running.run([step]));
        await lease.release();
        if (outcome[0] !== 'FencedOutError FENCED_OUT') faults.push(`${describeStep(step)}: ${outcome[0]}`);
      }
      // The next request would commit a transaction that was left open.
      await running.run([
        { kind: 'transaction', style: 'callback', steps: [call("read the session's tenant")] },
      ]);
      const after = await this.#rows();
      return isDeepStrictEqual(after, before) ? faults : [...faults, `rows: ${after.join(', ')}`];
    });
  }

  stop(): Promise<void> {
    return this.owners.stop();
  }

  #traces(application: Application, mode: Mode): Promise<Trace[]> {
    return this.#with(application, mode, async (running) => {
      const traces = [];
      for (const request of application.requests) {
        await this.#reset();
        traces.push({ ...(await running.serve(request)), rows: await this.#rows() });
      }
      return traces;
    });
  }

  async #with<T>(
    application: Application,
    mode: Mode,
    work: (running: RunningApplication) => Promise<T>,
  ): Promise<T> {
    const running = await RunningApplication.start(this.owners, application, mode);
    const result = await work(running).catch((cause: unknown) => {
      // A request that hangs can keep its DataSource from closing.
      void running.stop().catch(() => undefined);
      throw new Error(`In mode ${mode}: ${describeExtensions(application)}`, { cause });
    });
    await running.stop();
    return result;
  }

  async #reset(): Promise<void> {
    await this.tables.reset();
    await resetRows(this.plain);
  }

  async #rows(): Promise<string[]> {
    return [...(await this.tables.rows()), ...(await storedRows(this.plain))];
  }
}

/** Leaves out what the guard changes on purpose: the version after an upsert, and the transaction around a lone UPDATE. */
function comparable(trace: Trace, { steps }: Request): Trace {
  const hasUpsert = callsIn(steps).some((step) => UPSERT.test(step.call));
  // Parallel statements and the rows of a relation have no fixed order. `statements` has the order of sending.
  const isUnordered = (event: string) => /^\w+(?:Query|Load) /.test(event);
  const unversioned = (text: string) => (hasUpsert ? text.replace(/version: \d+| v\d+/g, '') : text);
  return {
    ...trace,
    results: trace.results.map(unversioned),
    events: [
      ...trace.events.filter((event) => !isUnordered(event)),
      ...trace.events.filter(isUnordered).sort(),
    ].map(unversioned),
    rows: trace.rows.map(unversioned),
    statements: trace.statements
      .join('\n')
      .replace(/^BEGIN.*\n(UPDATE.*)\nCOMMIT.*/gm, '$1')
      .split('\n'),
  };
}

function differingParts(plain: Trace, guarded: Trace): string[] {
  return (Object.keys(plain) as (keyof Trace)[]).flatMap((part) => {
    const at = [...plain[part], undefined].findIndex((entry, i) => entry !== guarded[part][i]);
    return at < 0 ? [] : `${part}[${at}]\n    plain:   ${plain[part][at]}\n    guarded: ${guarded[part][at]}`;
  });
}

export function describeExtensions(application: Application): string {
  return JSON.stringify({ ...application, requests: undefined });
}

export function describeDifference({ mode, application, parts }: Difference): string {
  const [{ under, steps }] = application.requests as [Request];
  return [
    `${mode}, under ${under}: ${steps.map(describeStep).join('; ')}`,
    describeExtensions(application),
    ...parts,
  ].join('\n  ');
}
