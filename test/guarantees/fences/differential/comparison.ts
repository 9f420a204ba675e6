// Runs a program without the guard and in each mode of the guard, on the same rows. The spec compares the traces.
import { isDeepStrictEqual } from 'node:util';

import type { DataSource, DataSourceOptions } from 'typeorm';

import type { TestDatabase } from '../../../support/databases.js';
import { type Owner, Owners } from '../../../support/owners.js';
import { startProxy, type TcpProxy } from '../../../support/servers/tcp-proxy.js';
import { ENTITIES } from './calls.js';
import { describeProgram, generateProgram, type Program, simplerPrograms } from './programs.js';
import { runProgram } from './run-program.js';
import { StatementLog } from './statement-log.js';
import { subscriberOf } from './subscribers.js';
import { Tables } from './tables.js';
import { hasSave, type Trace, withoutIntendedDifferences } from './trace.js';

const MODES = {
  unguarded: { plain: true },
  observing: { mode: 'observe' },
  enforcing: { singleStatementSave: false },
  'single-statement saves': {},
} as const;
type Mode = keyof typeof MODES;
export type GuardMode = Exclude<Mode, 'unguarded'>;

export interface Difference {
  readonly mode: GuardMode;
  readonly program: string;
  /** The trace of the run without the guard, reduced to the parts that differ from the guarded run. */
  readonly unguarded: Partial<Trace>;
  readonly guarded: Partial<Trace>;
}

/** One database and its DataSources, which all programs reuse. */
export class Comparison {
  private constructor(
    private readonly owners: Owners,
    /**
     * The replicas for each mode. The `delayed` ones connect through a proxy, which is slower, so only programs with
     * latency use them.
     */
    private readonly replicas: Record<'direct' | 'delayed', Record<Mode, Owner>>,
    private readonly tables: Tables,
    private readonly log: StatementLog,
    private readonly proxy: TcpProxy | undefined,
  ) {}

  static async on(database: TestDatabase): Promise<Comparison> {
    const owners = await Owners.on(database, ENTITIES);
    const log = new StatementLog();
    const url =
      database.dialect === 'sqlite' ? undefined : new URL(database.place.replace('mariadb:', 'mysql:'));
    const proxy = url && (await startProxy(Number(url.port)));
    if (url && proxy) url.port = String(proxy.port);
    // Turn off the statement cache on SQLite. TypeORM lets a cached statement overtake an uncached one, so the order
    // would depend on earlier programs.
    const direct = await replicasOf(owners, { logger: log, ...(!url && { statementCacheSize: 0 }) });
    const delayed = url ? await replicasOf(owners, { logger: log, url: url.href }) : direct;
    return new Comparison(owners, { direct, delayed }, await Tables.of(database), log, proxy);
  }

  /**
   * Generates and runs program number `index`. If the guard changes its behaviour, returns that difference for the
   * smallest program that still shows it.
   */
  async check(index: number): Promise<(Difference & { readonly index: number }) | undefined> {
    const program = generateProgram(this.owners.database.dialect, index);
    const found = await this.difference(program);
    return found && { index, ...(await this.shrink(program, found)) };
  }

  /**
   * Runs `program` without the guard and then in each of `modes`. Returns how the first differing run deviates from the
   * unguarded one, or undefined if none does.
   */
  async difference(
    program: Program,
    modes: readonly GuardMode[] = this.modesFor(program),
  ): Promise<Difference | undefined> {
    const expected = withoutIntendedDifferences(await this.trace(program, 'unguarded'), program);
    for (const mode of modes) {
      const actual = withoutIntendedDifferences(await this.trace(program, mode), program);
      const parts = (Object.keys(expected) as (keyof Trace)[]).filter(
        (part) => isCompared(part, mode) && !isDeepStrictEqual(expected[part], actual[part]),
      );
      const only = (trace: Trace) => Object.fromEntries(parts.map((part) => [part, trace[part]]));
      if (parts.length > 0)
        return { mode, program: describeProgram(program), unguarded: only(expected), guarded: only(actual) };
    }
    return undefined;
  }

  private modesFor(program: Program): readonly GuardMode[] {
    const { dialect } = this.owners.database;
    const modes: GuardMode[] = ['observing', 'enforcing'];
    if (dialect !== 'sqlite' && hasSave(program)) modes.push('single-statement saves');
    return modes;
  }

  /** Removes steps for as long as a difference remains. */
  private async shrink(program: Program, found: Difference): Promise<Difference> {
    for (const simpler of simplerPrograms(program)) {
      const difference = await this.difference(simpler, [found.mode]);
      if (difference) return this.shrink(simpler, difference);
    }
    return found;
  }

  private async trace(program: Program, mode: Mode): Promise<Trace> {
    const replica = this.replicas[program.latencyMs > 0 ? 'delayed' : 'direct'][mode];
    const { dataSource, events } = replica;
    await this.tables.reset();
    if (program.newConnections) await emptyPool(dataSource);
    const reads: Promise<string>[] = [];
    const subscriber = program.subscriber && subscriberOf(program.subscriber, reads);
    // Put the subscriber first, because an application's subscribers are registered before those of the guard.
    if (subscriber) dataSource.subscribers.unshift(subscriber);
    this.proxy?.delayReplies(program.latencyMs);
    const outcome = await runProgram(replica, program);
    const subscriberReads = (await Promise.all(reads)).sort();
    if (subscriber) dataSource.subscribers.shift();
    const violations = events
      .splice(0)
      .flatMap((event) => (event.type === 'guard-violation' ? event.problem : []));
    return {
      ...outcome,
      rows: await this.tables.rows(),
      statements: this.log.take(),
      subscriberReads,
      violations,
    };
  }

  async stop(): Promise<void> {
    await this.tables.close();
    await this.owners.stop();
    await this.proxy?.stop();
  }
}

/**
 * True if this part of the trace must equal the unguarded run. The SQL statements are not compared in the mode
 * `single-statement saves`, which omits BEGIN and COMMIT on purpose.
 */
function isCompared(part: keyof Trace, mode: GuardMode): boolean {
  return part !== 'statements' || mode !== 'single-statement saves';
}

async function replicasOf(owners: Owners, source: Partial<DataSourceOptions>): Promise<Record<Mode, Owner>> {
  const replicas = {
    unguarded: await owners.add(MODES.unguarded, source),
    observing: await owners.add(MODES.observing, source),
    enforcing: await owners.add(MODES.enforcing, source),
    'single-statement saves': await owners.add(MODES['single-statement saves'], source),
  };
  // Take one lock now, so that the guard's self-test, which precedes the first lock, does not run during a program.
  for (const { locks } of Object.values(replicas)) await locks.withLock('invoice:a', () => undefined);
  return replicas;
}

interface Pools {
  readonly master?: { readonly idleCount: number; connect(): Promise<{ release(destroy: true): void }> };
  readonly pool?: { readonly _freeConnections: { toArray(): { destroy(): void }[] } };
}

/** Closes the idle connections of pg or mysql2. */
async function emptyPool({ driver }: DataSource): Promise<void> {
  const { master, pool } = driver as Pools;
  while (master?.idleCount) (await master.connect()).release(true);
  for (const connection of pool?._freeConnections.toArray() ?? []) connection.destroy();
}
