// Starts a generated application on a DataSource of its own, with or without the guard, and runs its requests.
import type { DataSource } from 'typeorm';

import { LockService } from 'nestjs-distributed-lock';
import { guardDataSource, unfenced } from 'nestjs-distributed-lock/typeorm';

import { elsewhere, type Owners } from '../../../../support/owners.js';
import type { Call } from '../calls.js';
import { describeStep, type Step } from '../programs.js';
import { runProgram } from '../run-program.js';
import type { Application, Moment, Request } from './applications.js';
import { CALLS } from './calls.js';
import { currentManager, Listeners } from './listeners.js';
import { ENTITIES } from './model.js';
import { describeValue, Recorder } from './recorder.js';
import { Patches, VIEWS, WRAPPERS } from './wrappers.js';

export type Mode = 'unguarded' | 'observe' | 'enforce';

/** What the application has seen of one request. */
export type Observed = Record<
  'outcome' | 'results' | 'events' | 'statements' | 'tenants' | 'violations',
  readonly string[]
>;

/** It only ends the wait for a request that hangs, so it leaves room for a busy machine. */
const HANG_MS = 30_000;

const DESCRIBED_CALLS = Object.fromEntries(
  Object.entries(CALLS).map(([name, call]): [string, Call] => [
    name,
    (manager, ...rest) => currentManager.run(manager, call, manager, ...rest).then(describeValue),
  ]),
);

export class RunningApplication {
  readonly #violations: string[] = [];
  #requests = 0;

  private constructor(
    readonly locks: LockService,
    private readonly view: DataSource,
    private readonly patches: Patches,
    private readonly listeners: Listeners,
  ) {
    locks.events.subscribe((event) => {
      if (event.type === 'guard-violation') this.#violations.push(event.problem);
    });
  }

  static async start(
    { database, store }: Owners,
    application: Application,
    mode: Mode,
  ): Promise<RunningApplication> {
    const recorder = new Recorder();
    const listeners = new Listeners(application, recorder);
    const dataSource = await listeners.declaredDuring(() =>
      database.source({ entities: ENTITIES, logger: recorder, cache: true }).initialize(),
    );
    const patches = new Patches(dataSource, recorder);
    const extend = (now: Moment) => {
      if (application.subscribes === now) dataSource.subscribers.push(...listeners.subscribers());
      for (const { name, place, moment } of application.wrappers)
        if (moment === now) WRAPPERS[name](patches, place);
    };
    const outerTransaction = mode === 'unguarded' ? 'ignore' : undefined;
    const locks = new LockService({ stores: { default: store }, outerTransaction });
    extend('before the guard');
    if (mode === 'unguarded') skipTokenReload(dataSource);
    else guardDataSource(dataSource, locks, { mode });
    // The guard's self-test precedes the first lock.
    await locks.withLock('invoice:a', () => undefined);
    extend('after the guard');
    return new RunningApplication(locks, VIEWS[application.view](patches), patches, listeners);
  }

  async serve({ under, steps }: Request): Promise<Observed> {
    this.listeners.isEffectDue = true;
    const run = () => this.run(under === 'its lock' ? [{ kind: 'locked', steps }] : steps);
    const observed = await inOwnContext(under === 'unfenced()' ? () => unfenced('an import', run) : run);
    this.listeners.isEffectDue = false;
    return observed;
  }

  /** Runs the steps for a new tenant. Unless {@link serve} calls it, no listener throws or writes. */
  async run(steps: readonly Step[]): Promise<Observed> {
    const { recorder } = this.patches;
    recorder.begin(`t${++this.#requests}`);
    const program = { ids: ['a'], newConnections: false, latencyMs: 0, steps };
    let timer: NodeJS.Timeout | undefined;
    const { caller, calls } = await Promise.race([
      runProgram({ dataSource: this.view, locks: this.locks }, program, DESCRIBED_CALLS),
      new Promise<never>((_, fail) => {
        const hang = () =>
          new Error(`${steps.map(describeStep).join('; ')} hangs after: ${recorder.statements.join(', ')}`);
        timer = setTimeout(() => fail(hang()), HANG_MS);
      }),
    ]).finally(() => clearTimeout(timer));
    return {
      outcome: [caller],
      results: Object.values(calls),
      events: recorder.events,
      statements: recorder.statements,
      tenants: [...recorder.tenants],
      violations: this.#violations.splice(0),
    };
  }

  async stop(): Promise<void> {
    this.patches.restorePrototypes();
    await this.locks.close(0);
    await this.patches.dataSource.destroy();
  }
}

/** Otherwise the reads of one request would count as early reads of the next. */
function inOwnContext<T>(work: () => Promise<T>): Promise<T> {
  return new Promise((done) => elsewhere(() => setImmediate(() => done(work()))));
}

/** An application without the library has no token column, so TypeORM would not read its default back after an insert. */
function skipTokenReload({ entityMetadatas }: DataSource): void {
  for (const metadata of entityMetadatas) {
    const columns = metadata
      .getInsertionReturningColumns()
      .filter(({ propertyName }) => propertyName !== 'lockToken');
    metadata.getInsertionReturningColumns = () => [...columns];
  }
}
