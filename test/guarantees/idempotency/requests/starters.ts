import { EventEmitter, once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';

import { queue as asyncQueue } from 'async';
import Bottleneck from 'bottleneck';
import fastq from 'fastq';
import PQueue from 'p-queue-9';
import { mergeMap, Subject } from 'rxjs';

/** Runs a job for its caller, sooner or later. */
export type Limited = <T>(job: () => Promise<T>) => Promise<T>;

/** `keepContext`, or nothing. */
type Keep = <T extends object>(limiter: T) => T;

/** What stands between a request and its work, and begins that work in the call chain of another request. */
export interface Starter {
  readonly name: string;
  /** So many jobs run at once. Undefined: all of them. */
  readonly limit?: number;
  /** With `keepContext`, each job begins in the chain of its own caller. */
  open(keep?: Keep): Limited;
  /** True where there is no function that `keepContext()` could see. */
  readonly takesData?: boolean;
}

type Run = () => Promise<void>;

/** For those that do not say what a job came to. */
function promisified(submit: (run: Run) => unknown): Limited {
  return (job) => new Promise((resolve, reject) => void submit(() => job().then(resolve, reject)));
}

const asItIs: Keep = (limiter) => limiter;

const limiters: Record<string, (limit: number, keep: Keep) => Limited> = {
  'p-queue': (concurrency, keep) => {
    const queue = keep(new PQueue({ concurrency }));
    return (job) => queue.add(job);
  },
  bottleneck: (maxConcurrent, keep) => {
    const limiter = keep(new Bottleneck({ maxConcurrent }));
    return (job) => limiter.schedule(job);
  },
  fastq: (concurrency, keep) => {
    const queue = keep(fastq.promise((run: Run) => run(), concurrency));
    return promisified((run) => queue.push(run));
  },
  'async.queue': (concurrency, keep) => {
    const queue = keep(asyncQueue((run: Run, done) => void run().then(() => done(), done), concurrency));
    return promisified((run) => queue.push(run));
  },
  'RxJS mergeMap': (concurrent, keep) => {
    const jobs = keep(new Subject<Run>());
    jobs.pipe(mergeMap((run) => run(), concurrent)).subscribe();
    return promisified((run) => jobs.next(run));
  },
  'an event emitter': (limit, keep) => {
    const places = keep(new EventEmitter());
    let free = limit;
    let tickets = 0;
    return promisified((run) => {
      const ticket = ++tickets;
      const runAndMakeRoom = (): Promise<unknown> => run().then(() => places.emit(`${++free}`));
      if (ticket <= free) void runAndMakeRoom();
      else places.once(`${ticket}`, () => void runAndMakeRoom());
    });
  },
};

/** Each job begins when its byte comes back, in the handler of the connection that the first caller has opened. */
function openSocket(): Limited {
  const waiting: Run[] = [];
  let connection: Promise<Socket> | undefined;
  const begin = (bytes: Buffer): void => bytes.forEach(() => void waiting.shift()?.());
  return promisified(async (run) => {
    waiting.push(run);
    connection ??= connectToEcho().then((socket) => socket.on('data', begin));
    (await connection).write('.');
  });
}

async function connectToEcho(): Promise<Socket> {
  const server = createServer((peer) => void peer.unref().pipe(peer)); // the connection ends with the tests
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const socket = connect((server.address() as AddressInfo).port, '127.0.0.1').unref();
  await Promise.all([once(server, 'connection'), once(socket, 'connect')]);
  server.close();
  return socket;
}

/** The ways in which an application begins one caller's work in the call chain of another. */
export const starters: readonly Starter[] = [
  ...Object.entries(limiters).flatMap(([name, open]) =>
    [1, 4].map((limit) => ({
      name: `${name}, ${limit} at once`,
      limit,
      open: (keep: Keep = asItIs) => open(limit, keep),
    })),
  ),
  { name: 'a socket', takesData: true, open: openSocket },
];

export interface Gate {
  readonly passed: Promise<void>;
  open(): void;
}

export function gate(): Gate {
  let open!: () => void;
  const passed = new Promise<void>((resolve) => (open = resolve));
  return { passed, open };
}

/** A limiter in which one request begins in the call chain of another. */
export interface Crossing {
  readonly limited: Limited;
  /** The host's own job. It ends once that of the guest waits behind it. */
  host(): Promise<void>;
  /** Begins `job` in the call chain of whoever has called `host()`. */
  guest<T>(job: () => Promise<T>): Promise<T>;
}

export function openCrossing({ limit = 1, open }: Starter, keep?: Keep): Crossing {
  const limited = open(keep);
  const [atWork, waiting, begun] = [gate(), gate(), gate()];
  return {
    limited,
    host: () =>
      limited(() => {
        atWork.open();
        return waiting.passed;
      }),
    guest: async (job) => {
      await atWork.passed;
      for (let others = 1; others < limit; others++) await takePlace(limited, begun.passed);
      const done = limited(() => {
        begun.open();
        return job();
      });
      await isNoticed();
      waiting.open();
      return done;
    },
  };
}

/** Another request, which is at work until `end`. */
function takePlace(limited: Limited, end: Promise<void>): Promise<void> {
  return new Promise((atWork) => {
    void limited(() => {
      atWork();
      return end;
    });
  });
}

/** Bottleneck looks whether there is room for a job with some timers of 0 ms, one after the other. */
async function isNoticed(): Promise<void> {
  for (let looks = 0; looks < 5; looks++) await sleep(0);
}
