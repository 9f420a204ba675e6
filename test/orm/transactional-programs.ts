/* Generates and runs programs of `@Transactional()` calls, for transactional-programs.matrix.spec.ts. */
import { Propagation, Transactional, type TransactionHost } from '@nestjs-cls/transactional';
import * as fc from 'fast-check';
import type { IdempotencyService, LockService } from 'nestjs-distributed-lock';

import { gate } from './bank.js';

/**
 * A program has threads, and one of them runs at a time, so each run is the same. `spawn` starts a thread that nobody
 * awaits: a listener, or a branch of a `Promise.all()` that has failed. `pause` stops the thread until another one
 * reaches `resume`, or all others have ended.
 */
export type Step =
  | { readonly do: 'write' | 'throw' | 'pause' | 'resume' }
  | { readonly do: 'spawn' | 'catch' | 'lock' | 'once' | Propagation; readonly body: readonly Step[] };

type Block = Extract<Step, { body: unknown }>;

const block = (kind: Block['do'], ...body: Step[]): Step => ({ do: kind, body });
const WRITE: Step = { do: 'write' };
const PAUSE: Step = { do: 'pause' };
const THROW: Step = { do: 'throw' };
const RESUME: Step = { do: 'resume' };

const ORDERS = {
  plain: (mode: Propagation, body: Step[]) => block(mode, ...body),
  lockAbove: (mode: Propagation, body: Step[]) => block('lock', block(mode, ...body)),
  lockBelow: (mode: Propagation, body: Step[]) => block(mode, block('lock', ...body)),
  once: (mode: Propagation, body: Step[]) => block('once', block(mode, ...body)),
};

function steps(depth: number): fc.Arbitrary<Step[]> {
  const simple = fc.constantFrom<Step>(WRITE, WRITE, WRITE, PAUSE, RESUME);
  if (depth === 0) return fc.array(simple, { minLength: 1, maxLength: 2 });
  const inner = steps(depth - 1);
  const mode = fc.constantFrom(Propagation.Required, Propagation.Nested, ...Object.values(Propagation));
  const order = fc.constantFrom(...Object.values(ORDERS));
  const call = fc.tuple(order, mode, inner).map(([wrap, one, body]) => wrap(one, body));
  const failing = fc
    .tuple(order, mode, inner)
    .map(([wrap, one, body]) => block('catch', wrap(one, [...body, THROW])));
  // One branch fails, and the other continues right after the rollback.
  const branching = fc.tuple(order, mode, inner).map(([wrap, one, body]) => {
    const failed = block('catch', wrap(one, [block('spawn', PAUSE, ...body), THROW]));
    return block('catch', failed, RESUME);
  });
  const late = inner.map((body) => block('spawn', PAUSE, ...body));
  const open = fc.tuple(mode, inner).map(([one, body]) => block('spawn', block(one, PAUSE, ...body)));
  const locked = inner.map((body) => block('lock', ...body));
  return fc.array(fc.oneof(simple, call, call, failing, branching, late, open, locked), {
    minLength: 1,
    maxLength: 2,
  });
}

export const programs = steps(4);

export interface Application {
  readonly connectionName: string;
  readonly host: TransactionHost;
  readonly locks: LockService;
  readonly idempotency: IdempotencyService;
  write(tx: unknown, label: string): PromiseLike<unknown>;
}

/** A call around the running code. */
interface Frame {
  /** `separate`: a call that has asked to run outside the transaction. */
  readonly kind: 'transaction' | 'savepoint' | 'separate' | 'lock' | 'once';
  /** True if it began while a locked or idempotent call around it was running. */
  readonly isProtected: boolean;
  state: 'running' | 'returned' | 'failed';
}

interface Thread {
  /** Opens when the thread pauses or ends. */
  stopped: ReturnType<typeof gate>;
  savepoints: number;
}

class Declined extends Error {}

const isGuard = ({ kind }: Frame) => kind === 'lock' || kind === 'once';
let lastKey = 0;

/** One run of one program. A step is named by its path in the program. */
export class Run {
  /** How each step has ended, in order. */
  readonly trace: string[] = [];
  /** The steps that the library has rejected, in the places where its documentation allows that. */
  readonly rejected = new Set<string>();
  /** The writes that the documentation promises to reject, and that passed. */
  readonly unsafe: string[] = [];
  readonly #paused: (() => Promise<void>)[] = [];

  /** @param toReject the steps that fail without running, as they did in the other run */
  constructor(
    private readonly app: Application,
    private readonly toReject: ReadonlySet<string> = new Set(),
  ) {}

  async run(program: readonly Step[]): Promise<this> {
    await this.#spawn(program, '', []);
    while (this.#paused.length > 0) await this.#paused.shift()?.();
    return this;
  }

  #spawn(body: readonly Step[], path: string, frames: readonly Frame[]): Promise<void> {
    const thread: Thread = { stopped: gate(), savepoints: 0 };
    const { opened } = thread.stopped;
    const stop = () => thread.stopped.open();
    this.#steps(body, path, frames, thread).then(stop, stop);
    return opened;
  }

  async #steps(body: readonly Step[], path: string, frames: readonly Frame[], thread: Thread): Promise<void> {
    for (const [index, step] of body.entries()) {
      const name = `${path}/${index}:${step.do}`;
      try {
        if (this.toReject.has(name)) throw new Error('rejected');
        await this.#step(step, name, frames, thread);
        this.trace.push(`${name} returned`);
      } catch (error) {
        this.trace.push(`${name} ${error instanceof Declined ? 'declined' : 'failed'}`);
        throw error;
      }
    }
  }

  async #step(step: Step, name: string, frames: readonly Frame[], thread: Thread): Promise<unknown> {
    if ('body' in step) return this.#block(step, name, frames, thread);
    if (step.do === 'throw') throw new Declined();
    if (step.do === 'resume') return this.#paused.shift()?.();
    if (step.do === 'pause') return this.#pause(thread);
    const failed = failedWork(frames);
    try {
      await this.app.write(this.app.host.tx, name);
    } catch (error) {
      if (failed && frames.some(isGuard)) this.rejected.add(name);
      throw error;
    }
    return failed?.isProtected && this.unsafe.push(name);
  }

  /** Savepoints of one transaction must not overlap, so a thread does not pause inside its own. */
  async #pause(thread: Thread): Promise<void> {
    if (thread.savepoints > 0) return;
    const [resumed, { open: stop }] = [gate(), thread.stopped];
    this.#paused.push(() => {
      thread.stopped = gate();
      resumed.open();
      return thread.stopped.opened;
    });
    stop();
    await resumed.opened;
  }

  async #block(step: Block, name: string, frames: readonly Frame[], thread: Thread): Promise<unknown> {
    const { locks, idempotency, host, connectionName } = this.app;
    if (step.do === 'spawn') return this.#spawn(step.body, name, frames);
    if (step.do === 'catch') return this.#steps(step.body, name, frames, thread).catch(() => undefined);
    const kind = kindOf(step.do, host.isTransactionActive());
    const isProtected = frames.some((frame) => isGuard(frame) && frame.state === 'running');
    const frame: Frame | undefined = kind && { kind, isProtected, state: 'running' };
    let hasStarted = false;
    const work = async () => {
      hasStarted = true;
      await this.#steps(step.body, name, frame ? [frame, ...frames] : frames, thread);
    };
    const call = () => {
      if (step.do === 'lock') return locks.withLock(`account:${(lastKey += 1)}`, work);
      if (step.do === 'once') return idempotency.runOnce(`call:${(lastKey += 1)}`, {}, work);
      const service = { work };
      const method = { value: work };
      Transactional(connectionName, step.do as Propagation)(service, 'work', method);
      return method.value.call(service);
    };
    if (kind === 'savepoint') thread.savepoints += 1;
    try {
      await call();
      return frame && (frame.state = 'returned');
    } catch (error) {
      if (frame) frame.state = 'failed';
      const mayJoin = step.do === Propagation.Required || step.do === Propagation.Nested;
      if (!hasStarted && mayJoin && failedWork(frames) && frames.some(isGuard)) this.rejected.add(name);
      throw error;
    } finally {
      if (kind === 'savepoint') thread.savepoints -= 1;
    }
  }
}

function kindOf(call: 'lock' | 'once' | Propagation, inTransaction: boolean): Frame['kind'] | undefined {
  if (call === 'lock' || call === 'once') return call;
  if (call === Propagation.NotSupported || call === Propagation.Never) return 'separate';
  if (call === Propagation.Nested) return inTransaction ? 'savepoint' : 'transaction';
  const begins = call === Propagation.RequiresNew || (call === Propagation.Required && !inTransaction);
  return begins ? 'transaction' : undefined;
}

/** The failed transaction or savepoint that this code is a branch of. */
function failedWork(frames: readonly Frame[]): Frame | undefined {
  for (const frame of frames.filter((one) => !isGuard(one))) {
    if (frame.kind !== 'separate' && frame.state === 'failed') return frame;
    if (frame.kind !== 'savepoint') return undefined;
  }
  return undefined;
}
