/**
 * Promises whose jobs wait in a queue of ours, and async contexts. The simulated programs run on them, and not on those of the machine. So
 * an hour of their lives is one synchronous call, in Node as in a browser.
 *
 * The order of jobs is the one that the language prescribes: the core must behave here as it does in Node.
 */

/** What code runs inside of, innermost first. Each storage has one frame at most. */
interface Frame {
  readonly storage: object;
  readonly value: unknown;
  readonly rest: Frame | undefined;
}

/** Something to do once a promise has settled. It sets the context that it runs in: that in which it was registered. */
interface Job {
  run(settled: SimPromise): void;
}

type State = 'pending' | 'fulfilled' | 'rejected';
type Handler = ((value: unknown) => unknown) | null | undefined;
type Executor = (resolve: (value: unknown) => void, reject: (cause: unknown) => void) => void;

let context: Frame | undefined;
/** What is to be done at this moment: each job is followed by its promise. Places are used again, so only the first {@link end} count. */
const jobs: unknown[] = [];
let end = 0;
/** Rejected, and without a handler so far. */
let unhandled: SimPromise[] = [];

/**
 * Runs until nothing is left to do at this moment.
 *
 * @returns the reasons of unhandled rejections. Each of them would end a real process.
 */
export function drain(): readonly unknown[] {
  for (let i = 0; i < end; i += 2) (jobs[i] as Job).run(jobs[i + 1] as SimPromise);
  end = 0;
  context = undefined;
  if (unhandled.length === 0) return unhandled;
  const reasons = unhandled.filter(({ isHandled }) => !isHandled).map(({ value }) => value);
  unhandled = [];
  return reasons;
}

function enqueue(job: Job, promise: SimPromise): void {
  jobs[end] = job;
  jobs[end + 1] = promise;
  end += 2;
}

/** Forgets what a run has left over when it ended early. */
export function forgetAll(): void {
  jobs.length = 0;
  end = 0;
  unhandled = [];
  context = undefined;
}

/** Runs `run` outside of all contexts, as the event loop does with what comes from outside. */
export function fromOutside(run: () => void): void {
  context = undefined;
  run();
}

/** `run`, in the context of this moment. */
export function bound(run: () => void): () => void {
  const mine = context;
  if (!mine) return run;
  return () => {
    const before = context;
    context = mine;
    try {
      run();
    } finally {
      context = before;
    }
  };
}

/** Takes the place of `queueMicrotask()`. */
export function microtask(run: () => void): void {
  SimPromise.resolve().then(run);
}

/** Takes the place of `Promise`. */
export class SimPromise {
  state: State = 'pending';
  value: unknown = undefined;
  waiting: Job[] | undefined = undefined;
  isHandled = false;

  constructor(executor?: Executor) {
    if (!executor) return;
    const { resolve, reject } = endsOf(this);
    try {
      executor(resolve, reject);
    } catch (cause) {
      reject(cause);
    }
  }

  /** Has `job` done when this has settled, and not before the next turn of the queue. */
  await(job: Job): void {
    this.isHandled = true;
    if (this.state !== 'pending') enqueue(job, this);
    else if (this.waiting) this.waiting.push(job);
    else this.waiting = [job];
  }

  then(onFulfilled?: Handler, onRejected?: Handler): SimPromise {
    const next = new SimPromise();
    this.await(new Reaction(onFulfilled, onRejected, next, context));
    return next;
  }

  catch(onRejected: Handler): SimPromise {
    return this.then(undefined, onRejected);
  }

  finally(run: () => unknown): SimPromise {
    return this.then(
      (value) => SimPromise.resolve(run()).then(() => value),
      (cause) =>
        SimPromise.resolve(run()).then(() => {
          throw cause;
        }),
    );
  }

  static resolve(value?: unknown): SimPromise {
    if (value instanceof SimPromise) return value;
    const promise = new SimPromise();
    resolve(promise, value);
    return promise;
  }

  static reject(cause: unknown): SimPromise {
    const promise = new SimPromise();
    settle(promise, 'rejected', cause);
    return promise;
  }

  static withResolvers(): { promise: SimPromise } & ReturnType<typeof endsOf> {
    const promise = new SimPromise();
    return { promise, ...endsOf(promise) };
  }

  static all(all: Iterable<unknown>): SimPromise {
    return new SimPromise((resolveAll, reject) => {
      const values: unknown[] = [];
      let open = 1;
      const done = (): void => {
        open -= 1;
        if (open === 0) resolveAll(values);
      };
      [...all].forEach((one, i) => {
        open += 1;
        SimPromise.resolve(one).then((value) => {
          values[i] = value;
          done();
        }, reject);
      });
      done();
    });
  }

  static race(all: Iterable<unknown>): SimPromise {
    return new SimPromise((resolve, reject) => {
      for (const one of all) SimPromise.resolve(one).then(resolve, reject);
    });
  }

  static allSettled(all: Iterable<unknown>): SimPromise {
    const ended = [...all].map((one) =>
      SimPromise.resolve(one).then(
        (value) => ({ status: 'fulfilled', value }),
        (reason) => ({ status: 'rejected', reason }),
      ),
    );
    return SimPromise.all(ended);
  }
}

/** What `then()` was given. */
class Reaction implements Job {
  constructor(
    private readonly onFulfilled: Handler,
    private readonly onRejected: Handler,
    private readonly next: SimPromise,
    private readonly context: Frame | undefined,
  ) {}

  run({ state, value }: SimPromise): void {
    const handler = state === 'fulfilled' ? this.onFulfilled : this.onRejected;
    if (typeof handler !== 'function') return settle(this.next, state, value);
    context = this.context;
    try {
      resolve(this.next, handler(value));
    } catch (cause) {
      settle(this.next, 'rejected', cause);
    }
  }
}

/** Runs an async function, which esbuild has made a generator of: each `yield` is an `await`. */
export function runAsync(
  self: unknown,
  args: unknown[] | null,
  work: (...args: unknown[]) => Steps,
): SimPromise {
  const promise = new SimPromise();
  try {
    new Routine(work.apply(self, args ?? []), promise, context).next(undefined);
  } catch (cause) {
    settle(promise, 'rejected', cause);
  }
  return promise;
}

type Steps = Generator<unknown, unknown, unknown>;

/** Each generator function has a prototype of its own, and to look for these in all of them takes longer than a step. */
const shared = Object.getPrototypeOf(Object.getPrototypeOf((function* () {})())) as Steps;

/** An async function at one of its awaits. */
class Routine implements Job {
  constructor(
    private readonly steps: Steps,
    private readonly promise: SimPromise,
    private readonly context: Frame | undefined,
  ) {}

  run({ state, value }: SimPromise): void {
    context = this.context;
    try {
      if (state === 'fulfilled') this.next(value);
      else this.#after(shared.throw.call(this.steps, value));
    } catch (cause) {
      settle(this.promise, 'rejected', cause);
    }
  }

  next(value: unknown): void {
    this.#after(shared.next.call(this.steps, value));
  }

  #after({ done, value }: IteratorResult<unknown, unknown>): void {
    if (done) resolve(this.promise, value);
    else SimPromise.resolve(value).await(this);
  }
}

type Then = (...handlers: unknown[]) => unknown;

/** A promise was resolved with another one, and takes its end over. */
class ResolveThenableJob implements Job {
  constructor(
    private readonly other: object,
    private readonly then: Then,
    private readonly context: Frame | undefined,
  ) {}

  run(promise: SimPromise): void {
    if (this.other instanceof SimPromise) return this.other.await(new Copy(promise));
    context = this.context;
    const ends = endsOf(promise);
    try {
      this.then.call(this.other, ends.resolve, ends.reject);
    } catch (cause) {
      ends.reject(cause);
    }
  }
}

/** Settles a promise in the way in which another one has settled. */
class Copy implements Job {
  constructor(private readonly promise: SimPromise) {}

  run({ state, value }: SimPromise): void {
    settle(this.promise, state, value);
  }
}

function settle(promise: SimPromise, state: State, value: unknown): void {
  if (promise.state !== 'pending') return;
  promise.state = state;
  promise.value = value;
  const { waiting } = promise;
  if (state === 'rejected' && !promise.isHandled) unhandled.push(promise);
  if (!waiting) return;
  promise.waiting = undefined;
  for (const job of waiting) enqueue(job, promise);
}

function resolve(promise: SimPromise, value: unknown): void {
  if ((typeof value !== 'object' && typeof value !== 'function') || value === null)
    return settle(promise, 'fulfilled', value);
  let then: unknown;
  try {
    then = (value as { then?: unknown }).then;
  } catch (cause) {
    return settle(promise, 'rejected', cause);
  }
  if (typeof then !== 'function') return settle(promise, 'fulfilled', value);
  enqueue(new ResolveThenableJob(value, then as Then, context), promise);
}

/** Only the first of them that is called does anything. */
function endsOf(promise: SimPromise) {
  let isOpen = true;
  return {
    resolve: (value: unknown): void => {
      if (!isOpen) return;
      isOpen = false;
      resolve(promise, value);
    },
    reject: (cause: unknown): void => {
      if (!isOpen) return;
      isOpen = false;
      settle(promise, 'rejected', cause);
    },
  };
}

/** What the core uses of AsyncLocalStorage. */
export class SimStorage<T> {
  getStore(): T | undefined {
    for (let frame = context; frame; frame = frame.rest)
      if (frame.storage === this) return frame.value as T | undefined;
    return undefined;
  }

  run<R>(value: T, work: (...args: unknown[]) => R, ...args: unknown[]): R {
    const before = context;
    const rest = without(this, before);
    context = value === undefined ? rest : { storage: this, value, rest };
    try {
      return work(...args);
    } finally {
      context = before;
    }
  }
}

function without(storage: object, frame: Frame | undefined): Frame | undefined {
  if (!frame) return undefined;
  if (frame.storage === storage) return frame.rest;
  const rest = without(storage, frame.rest);
  return rest === frame.rest ? frame : { ...frame, rest };
}
