import { AsyncLocalStorage } from 'node:async_hooks';
import { EventEmitter } from 'node:events';
import { setImmediate as nextIteration } from 'node:timers/promises';

import { EventEmitter2 } from '@nestjs/event-emitter';
import { queue as asyncQueue } from 'async';
import Bottleneck from 'bottleneck';
import fastq from 'fastq';
import { keepContext } from 'nestjs-distributed-lock';
import PQueue10 from 'p-queue';
import PQueue from 'p-queue-9';
import { isObservable, map, mergeMap, Subject } from 'rxjs';

type Work = () => Promise<void>;
type Keep = <T extends object>(limiter: T) => T;

const caller = new AsyncLocalStorage<number>();
const CALLERS = Array.from({ length: 50 }, (_, index) => index);

const asItIs: Keep = (limiter) => limiter;
const runWork = (work: Work): Promise<void> => work();
/** Takes an object: a function as argument would bring its own context. */
const runJob = (job: { work: Work }): Promise<void> => job.work();
const runWithCallback = (work: Work, done: (error: Error | null) => void): void =>
  void work().then(() => done(null), done);

/** Each caller submits a function of its own. Resolves with the caller that each function saw, before and after a wait. */
function seenBy(submit: (work: Work) => unknown): Promise<(number | undefined)[][]> {
  const seen = CALLERS.map(
    (owner) =>
      new Promise<(number | undefined)[]>((resolve, reject) => {
        const work = async (): Promise<void> => {
          const before = caller.getStore();
          await nextIteration();
          resolve([before, caller.getStore()]);
        };
        caller.run(owner, () => void Promise.resolve(submit(work)).catch(reject));
      }),
  );
  return Promise.all(seen);
}

const itsOwn = CALLERS.map((owner) => [owner, owner]);

/** How each library is given a function. `keep` is `keepContext`, or nothing for the control. */
const queues: Record<string, (concurrency: number, keep: Keep) => (work: Work) => unknown> = {
  'p-queue: add(fn)': (concurrency, keep) => {
    const queue = keep(new PQueue({ concurrency }));
    return (work) => queue.add(work);
  },
  'p-queue: addAll([other, fn])': (concurrency, keep) => {
    const queue = keep(new PQueue({ concurrency }));
    return (work) => queue.addAll([async () => {}, work]);
  },
  'bottleneck: schedule(fn, argument)': (maxConcurrent, keep) => {
    const limiter = keep(new Bottleneck({ maxConcurrent }));
    return (work) => limiter.schedule(runJob, { work });
  },
  'bottleneck: schedule(options, fn)': (maxConcurrent, keep) => {
    const limiter = keep(new Bottleneck({ maxConcurrent }));
    return (work) => limiter.schedule({ priority: 3 }, work);
  },
  'bottleneck: wrap(fn), made once for all callers': (maxConcurrent, keep) => {
    const run = keep(new Bottleneck({ maxConcurrent })).wrap(runJob);
    return (work) => run({ work });
  },
  'fastq: push(fn)': (concurrency, keep) => {
    const queue = keep(fastq<unknown, Work>(runWithCallback, concurrency));
    return (work) => queue.push(work);
  },
  'fastq.promise: push(fn)': (concurrency, keep) => {
    const queue = keep(fastq.promise(runWork, concurrency));
    return (work) => queue.push(work);
  },
  'fastq.promise: unshift(fn)': (concurrency, keep) => {
    const queue = keep(fastq.promise(runWork, concurrency));
    return (work) => queue.unshift(work);
  },
  'async.queue: push(fn)': (concurrency, keep) => {
    const queue = keep(asyncQueue<Work>(runWithCallback, concurrency));
    return (work) => queue.push(work);
  },
  'async.queue: push([other, fn])': (concurrency, keep) => {
    const queue = keep(asyncQueue<Work>(runWithCallback, concurrency));
    return (work) => queue.push([async () => {}, work]);
  },
  'a limiter that is a function: limit(fn)': (concurrency, keep) => {
    const queue = fastq.promise(runWork, concurrency);
    const limit = keep((work: Work) => queue.push(work));
    return (work) => limit(work);
  },
  'RxJS: next(fn) before mergeMap': (concurrency, keep) => {
    const jobs = keep(new Subject<Work>());
    jobs.pipe(mergeMap((work) => work(), concurrency)).subscribe();
    return (work) => jobs.next(work);
  },
};

/** What these emitters have in common. */
interface Emitter {
  on(event: 'add', handler: () => void): this;
  once(event: 'add', handler: () => void): this;
  off(event: 'add', handler: () => void): this;
  removeListener(event: 'add', handler: () => void): this;
  emit(event: 'add'): boolean;
}

const emitters: Record<string, () => Emitter> = {
  'EventEmitter of Node': () => new EventEmitter().setMaxListeners(CALLERS.length),
  'eventemitter3, which p-queue extends': () => new PQueue(),
  'EventEmitter2 of @nestjs/event-emitter': () =>
    new EventEmitter2({ maxListeners: CALLERS.length }) as unknown as Emitter,
};

describe('keepContext()', () => {
  describe.each(Object.entries(queues))('%s', (_name, open) => {
    it.each([1, 4])('runs each function in the context of its caller, %i at once', async (concurrency) => {
      expect(await seenBy(open(concurrency, keepContext))).toEqual(itsOwn);
    });

    it.each([1, 4])(
      'without it, most functions run in the context of another caller, %i at once',
      async (concurrency) => {
        const seen = await seenBy(open(concurrency, asItIs));

        const strangers = seen.filter(([whose], owner) => whose !== undefined && whose !== owner);
        expect(strangers.length).toBeGreaterThan(CALLERS.length / 2);
      },
    );
  });

  it.each([
    ['with', keepContext],
    ['without', asItIs],
  ] as [string, Keep][])(
    'p-queue 10 runs each function in the context of its caller, %s it',
    async (_, keep) => {
      const queue = keep(new PQueue10({ concurrency: 1 }));
      expect(await seenBy((work) => queue.add(work))).toEqual(itsOwn);
    },
  );

  describe.each(Object.entries(emitters))('%s', (_name, open) => {
    async function seenByHandlers(emitter: Emitter): Promise<unknown> {
      const seen = seenBy((work) => void emitter.on('add', () => void work()));
      caller.run(7, () => emitter.emit('add'));
      return seen;
    }

    it('runs each handler in the context of the one who registered it', async () => {
      expect(await seenByHandlers(keepContext(open()))).toEqual(itsOwn);
    });

    it('without it, all handlers run in the context of the one who emits', async () => {
      expect(await seenByHandlers(open())).toEqual(CALLERS.map(() => [7, 7]));
    });

    it.each(['off', 'removeListener'] as const)(
      '%s() removes the handler that was registered, and no other',
      (off) => {
        const emitter = keepContext(open());
        const [leaves, leavesOnce, stays] = [jest.fn(), jest.fn(), jest.fn()];
        emitter.on('add', leaves).once('add', leavesOnce).on('add', stays);

        expect(emitter[off]('add', leaves)[off]('add', leavesOnce)[off]('add', jest.fn())).toBe(emitter);
        emitter.emit('add');

        expect([leaves, leavesOnce, stays].map((handler) => handler.mock.calls.length)).toEqual([0, 0, 1]);
      },
    );

    it('removes a handler that was registered before the emitter was wrapped', () => {
      const handler = jest.fn();
      const emitter = open().on('add', handler);
      keepContext(emitter).off('add', handler).emit('add');

      expect(handler).not.toHaveBeenCalled();
    });
  });

  it.each([
    ['EventEmitter of Node: the newest', () => new EventEmitter()],
    ['eventemitter3: all', () => new PQueue()],
  ])(
    'removes as many registrations of one handler as the emitter itself does (%s)',
    (_name, open: () => Emitter) => {
      const calls = [open(), keepContext(open())].map((emitter) => {
        const handler = jest.fn();
        emitter.on('add', handler).on('add', handler).off('add', handler).emit('add');
        return handler.mock.calls.length;
      });

      expect(calls[1]).toBe(calls[0]);
    },
  );

  it('leaves a queue what it is: getters, setters, private fields, chaining, class', async () => {
    const queue = keepContext(new PQueue({ concurrency: 1, autoStart: false }));
    const done = queue.addAll([async () => 'first', async () => 'second']);
    expect([queue.size, queue.isPaused, queue.concurrency]).toEqual([2, true, 1]);

    queue.concurrency = 2;
    expect(queue.start()).toBe(queue);
    await queue.onIdle();

    expect([queue.size, queue.isPaused, queue.concurrency]).toEqual([0, false, 2]);
    expect(await done).toEqual(['first', 'second']);
    expect(queue).toBeInstanceOf(PQueue);
    expect(queue.constructor).toBe(PQueue);
  });

  it('leaves a Subject what it is', () => {
    const numbers = keepContext(new Subject<number>());
    const seen: number[] = [];
    numbers.pipe(map((number) => number * 2)).subscribe((number) => seen.push(number));
    numbers.next(21);

    expect(seen).toEqual([42]);
    expect(numbers).toBeInstanceOf(Subject);
    expect(isObservable(numbers)).toBe(true);
  });

  it('leaves members alone that cannot be replaced, such as drain() of async', async () => {
    const queue = keepContext(asyncQueue<Work>(runWithCallback, 1));
    const drained = queue.drain();
    void queue.push(async () => {});

    await expect(drained).resolves.toBeUndefined();
  });

  it('keeps the context of a handler that is assigned, such as drain of fastq', async () => {
    const queue = keepContext(fastq.promise(runWork, 1));
    const drained = new Promise((resolve) => {
      caller.run(1, () => void (queue.drain = () => resolve(caller.getStore())));
    });
    await caller.run(2, () => queue.push(async () => {}));

    expect(await drained).toBe(1);
  });

  it('hands on data and options as they are, and functions with their name and properties', () => {
    const worker = keepContext({ take: (given: unknown) => given });
    const options = { run: () => caller.getStore() };
    const list = [1, 2];
    const job = Object.assign(function sendMail() {}, { priority: 3 });

    expect(worker.take(options)).toBe(options);
    expect(worker.take(list)).toBe(list);
    expect({ ...(worker.take(job) as object) }).toEqual({ priority: 3 });
    expect(worker.take(job)).toHaveProperty('name', 'sendMail');
  });

  it('returns an object that it has wrapped already', () => {
    const queue = keepContext(new PQueue());

    expect(keepContext(queue)).toBe(queue);
  });
});
