import type { IsolationLevel } from '../idempotency/index.js';
import { currentExecution, isLive, Lease } from '../locks/index.js';
import {
  longestSilenceMs,
  type PinOwner,
  runPinned,
  STALE_GRACE_MS,
  USUAL_IDLE_LIMIT_MS,
} from '../sql/fence/index.js';
import type { SqlSession } from '../sql/index.js';
import type { TransactionAdapter } from './adapter.js';
import type { AdapterFence, Owners } from './adapter-fence.js';
import { Nesting } from './nesting.js';
import type { SessionProtocol } from './session-protocols.js';
import { TransactionScope } from './transaction-scope.js';

interface TransactionRequest extends Owners {
  readonly isolation?: IsolationLevel | undefined;
  /** A limit besides those that follow from `owners`. */
  readonly idleLimitMs?: number;
}

interface OpenTransaction<Tx> {
  readonly tx: Tx;
  readonly session: SqlSession;
  readonly scope: TransactionScope;
  oneSnapshot?: boolean | undefined;
}

export type WorkWrapper<Tx> = <T>(tx: Tx, work: () => Promise<T>) => Promise<T>;

/** Leads fenced transactions through an adapter: begin, pin, work, check, commit. */
export class AdapterTransactions<Tx> {
  readonly nesting = new Nesting<Tx>();
  readonly wrappers: WorkWrapper<Tx>[] = [];
  readonly #sessions = new WeakMap<object, SqlSession>();
  #savepoints = 0;

  constructor(
    private readonly adapter: TransactionAdapter<Tx>,
    private readonly protocol: SessionProtocol,
    private readonly fence: AdapterFence,
    private readonly idleLimitMs: number | false | undefined,
  ) {}

  async run<T>(
    request: TransactionRequest,
    work: (open: OpenTransaction<Tx>) => PromiseLike<T> | T,
  ): Promise<T> {
    const { owners, isolation } = request;
    const leases = neededLeases(request);
    assertHeld(request);
    await this.fence.upFor(leases);
    const settings = { leases, idleLimitMs: this.#limitOf(request) };
    return runPinned<OpenTransaction<Tx>, T>({
      transaction: (body) => this.#transaction(request, body),
      pin: async (open) => {
        open.oneSnapshot = await this.protocol.begin(open.session, settings);
        for (const owner of owners) await this.#pin(open.session, owner, request);
        assertHeld(request);
      },
      work: (open) => {
        this.#sessions.set(Object(open.tx) as object, open.session);
        const wrapped = this.wrappers.reduce<() => Promise<T>>(
          (inner, wrapper) => () => wrapper(open.tx, inner),
          async () => await work(open),
        );
        return this.nesting.run({ ...open, owners, isolation }, wrapped);
      },
    });
  }

  async savepoint<T>(tx: Tx, work: () => Promise<T>): Promise<T> {
    const session = this.#sessions.get(tx as object) as SqlSession;
    const name = `lock_nested_${(this.#savepoints += 1)}`;
    await session.query(`SAVEPOINT ${name}`);
    try {
      const result = await work();
      await session.query(`RELEASE SAVEPOINT ${name}`);
      return result;
    } catch (error) {
      // If this fails too, the transaction is broken and cannot commit. The first error is the cause.
      await session.query(`ROLLBACK TO SAVEPOINT ${name}`).catch(() => undefined);
      throw error;
    }
  }

  async #pin(session: SqlSession, owner: PinOwner, request: Owners): Promise<void> {
    const rejection = await this.fence.tryPin(session, owner);
    if (!rejection || !isNeeded(owner, request)) return;
    await this.fence.emitStale(owner);
    throw rejection;
  }

  #limitOf({ owners, idleLimitMs = Infinity }: TransactionRequest): number | undefined {
    if (this.idleLimitMs === false) return undefined;
    const limits = owners.map((owner) =>
      owner instanceof Lease ? longestSilenceMs(owner) : USUAL_IDLE_LIMIT_MS,
    );
    return this.idleLimitMs ?? Math.min(idleLimitMs, ...limits);
  }

  async #transaction<T>(
    request: TransactionRequest,
    body: (open: OpenTransaction<Tx>) => Promise<T>,
  ): Promise<T> {
    const scope = new TransactionScope(this.protocol.dialect);
    const { guard } = scope;
    const unwatch = this.#watch(request, scope);
    let result!: Promise<T>;
    let isCommitted = false;
    try {
      await this.adapter.transaction({ isolation: request.isolation, guard }, async (tx, query) => {
        const own = this.protocol.session(query);
        const session: SqlSession = { query: async (...args) => await guard(() => own.query(...args)) };
        result = scope.run(() => body({ tx, session, scope }));
        result.catch(() => undefined); // the scope has the error
        await this.#end(own, scope, request, unwatch);
        isCommitted = this.protocol.end !== undefined;
      });
    } catch (error) {
      // A library whose ROLLBACK fails reports that instead of the reason, so the first error counts.
      if (!isCommitted) scope.fail(error);
    } finally {
      unwatch();
    }
    // The rollback does not wait for the work, but the caller does: it must not release anything that the work still uses.
    await Promise.allSettled([result]);
    if (scope.failure) throw scope.failure.error;
    return result;
  }

  async #end(
    session: SqlSession,
    scope: TransactionScope,
    request: Owners,
    unwatch: () => void,
  ): Promise<void> {
    try {
      await scope.drained();
      // Also after a failure. This waits behind the statements in the library's queue, which its own ROLLBACK may overtake.
      await this.protocol.requireIntact(session);
      if (scope.failure) throw scope.failure.error;
      assertHeld(request);
      unwatch(); // from here on only the database decides
      await this.protocol.end?.(session, 'COMMIT');
    } catch (error) {
      scope.fail(error);
      await this.protocol.end?.(session, 'ROLLBACK');
      throw error;
    }
  }

  /** Rolls back as soon as a lock ends or the call is terminated, because the work may never return. Returns the function that stops this. */
  #watch(request: Owners, scope: TransactionScope): () => void {
    const stops = [currentExecution()?.onTerminate((error) => scope.fail(error))];
    for (const lease of neededLeases(request)) {
      const evict = (): void => void this.fence.staleSessions.evict(lease).catch(() => undefined);
      const stop = lease.onStateChange((state) => {
        if (isLive(state) || !isNeeded(lease, request)) return;
        scope.fail(lease.lossError() ?? lease.signal.reason);
        const timer = setTimeout(evict, STALE_GRACE_MS); // the rollback may be waiting behind a long statement
        stops.push(() => clearTimeout(timer));
      });
      stops.push(stop);
    }
    return () => stops.splice(0).forEach((stop) => stop?.());
  }
}

function isNeeded(owner: PinOwner, { outer }: Owners): boolean {
  return !(owner instanceof Lease && outer?.includes(owner) && owner.state.kind === 'released');
}

function neededLeases(request: Owners): readonly Lease[] {
  return request.owners.filter((owner): owner is Lease => owner instanceof Lease && isNeeded(owner, request));
}

function assertHeld(request: Owners): void {
  for (const lease of neededLeases(request)) lease.assertHeld();
}
