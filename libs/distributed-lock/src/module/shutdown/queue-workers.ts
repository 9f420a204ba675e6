// Stops the workers of `@nestjs/bullmq`, `@nestjs/bull` and `@golevelup/nestjs-rabbitmq` when the application shuts
// down, and lets their jobs finish. shutdown-steps.ts calls it. Most of them stop only in `onApplicationShutdown`, so
// they would fetch and fail jobs during the drain.
//
// A job that fails is left to its queue, because only the application knows whether it may run again. It goes back if the
// shutdown has rejected it before it ran anything. Without shutdown hooks, so does each job that the shutdown has failed.

import type { ModulesContainer } from '@nestjs/core';

import {
  rejectMistakes,
  type Lifecycle,
  promiseOf,
  raiseOnce,
  type Warning,
  warningOf,
  wrapMethod,
} from '../../core/index.js';
import { TESTED_VERSIONS } from '../../warnings/index.js';
import {
  type AmqpConnection,
  amqpConnectionsOf,
  type BullMqWorker,
  bullMqWorkersOf,
  bullProcessorOf,
  type BullQueue,
  bullQueuesOf,
  closesWorkerEarly,
  type FailedJob,
  heldBullMqWorkersOf,
  isMock,
  nestClosesBullMqEarly,
  onBullMqWorkers,
  type Processor,
  type RunningJob,
} from '../../nest/index.js';
import { reportIfLost } from './lost-jobs.js';
import { realClock } from './real-clock.js';
import { hasRunNothing, putBackInBull, putBackInBullMq, wasInterrupted } from './rejected-jobs.js';

type Handler = (...args: unknown[]) => unknown;
type Resume = () => unknown;

/** The workers of one application. */
export class QueueWorkers {
  /** True if the signal would have killed this process, after which the queue would have run its jobs again. */
  replacesKill = false;
  /** For each queue worker, the function that stops it. The shutdown waits for the promise that it returns. */
  readonly #stops = new Map<object, () => unknown>();
  /** For each queue worker, the function that pauses it. That returns the function that resumes it, if it was fetching. */
  readonly #pauses = new Map<object, () => Resume | undefined>();
  /** The workers that {@link pause} has paused, unless the application has stopped them since. */
  readonly #paused = new Map<object, Resume>();
  #isPausing = false;
  /**
   * The workers, queues and connections that could not be hooked, because they lack the library member that this class
   * wraps. Each maps to its warning.
   */
  readonly #unhooked = new Map<object, Warning>();
  #isChecked = false;
  #modules: ModulesContainer | undefined;
  /** Set once a shutdown has stopped a worker. */
  #graceOver: AbortSignal | undefined;
  /** The grace period. Set from the start of a shutdown until its drain. */
  #comingGraceMs: number | undefined;
  #busy = 0;

  constructor(private readonly lifecycle: Lifecycle) {}

  /** After {@link stop}, true until all fetched jobs have ended. */
  get isBusy(): boolean {
    return this.#busy > 0;
  }

  /** Hooks into the workers of the queue libraries. Call it when all providers exist. */
  watch(modules: ModulesContainer): void {
    this.#modules = modules;
    onBullMqWorkers(modules, (worker, processor) =>
      this.#adoptBullMq(
        worker,
        processor,
        closesWorkerEarly(processor.host) || nestClosesBullMqEarly(modules),
      ),
    );
    for (const queue of bullQueuesOf(modules)) this.#adoptBull(queue, modules);
    for (const connection of amqpConnectionsOf(modules)) this.#adoptAmqp(connection);
  }

  /**
   * Rejects each hook that could not be installed. Call it after `onModuleInit`, in which Nest creates the workers.
   *
   * @throws {LockConfigInvalidError} a hook is missing
   */
  checkHooks(modules: ModulesContainer): void {
    for (const worker of bullMqWorkersOf(modules))
      if (!this.#stops.has(worker) && !this.#unhooked.has(worker))
        this.#noteMissing(worker, '@nestjs/bullmq', '_worker');
    this.adoptOwnWorkers();
    this.#isChecked = true;
    const missing = new Map([...this.#unhooked.values()].map((warning) => [warning.message, warning]));
    rejectMistakes([...missing.values()]);
  }

  /** Call it when a shutdown begins, before the hooks that may stop a worker. */
  expectShutdown(graceMs: number): void {
    this.#comingGraceMs = graceMs;
  }

  /**
   * Stops fetching while the application's hooks wait for running calls. That includes the application's own workers,
   * because the hook that closes them is waiting too.
   */
  pause(): void {
    this.adoptOwnWorkers();
    this.#graceOver = this.lifecycle.graceOver;
    this.#isPausing = true;
    for (const [worker, pause] of this.#pauses) {
      const resume = this.#paused.get(worker) ?? pause();
      if (resume) this.#paused.set(worker, resume);
    }
    this.#isPausing = false;
  }

  /** Undoes {@link pause}, because a hook may be waiting for a queued job. */
  resume(): void {
    for (const resume of this.#paused.values()) inBackground(resume);
    this.#paused.clear();
  }

  /** Stops fetching. Call it before the drain, which then waits for the jobs that are fetched. */
  stop(): void {
    this.#comingGraceMs = undefined;
    this.#paused.clear();
    this.#graceOver = this.lifecycle.graceOver;
    for (const stop of this.#stops.values()) {
      const untrack = this.#track();
      // A failure is ignored here: the queue library closes the worker again later, and reports it then.
      promiseOf(stop).then(untrack, untrack);
    }
  }

  #adoptBullMq(worker: BullMqWorker, processor: Processor, closesEarly: boolean): void {
    if (isMock(worker) || this.#stops.has(worker)) return;
    if (!worker.processFn) return this.#noteMissing(worker, 'bullmq', 'processFn');
    this.#stops.set(worker, () => worker.close());
    wrapMethod(worker, 'processFn', (_, run, ...args) =>
      this.#forJobs(run, () => processor, putBackInBullMq, worker.opts, closesEarly)(...args),
    );
    this.#adoptEvents(worker);
    this.#makePausable(worker);
  }

  /** The application still closes its own workers. The jobs that they fetch from now on count as accepted work. */
  adoptOwnWorkers(): void {
    for (const { worker, host } of this.#modules ? heldBullMqWorkersOf(this.#modules) : []) {
      if (this.#pauses.has(worker) || !worker.processFn) continue;
      wrapMethod(worker, 'processFn', (_, run, ...args) => {
        const [job] = args as [RunningJob];
        const mustFinish = closesWorkerEarly(host) && isLastAttempt(job);
        return this.lifecycle.runFetched(() => run(...args), mayWaitLong(job), mustFinish);
      });
      this.#makePausable(worker);
    }
  }

  #makePausable(worker: BullMqWorker): void {
    this.#pauses.set(worker, () => {
      if (worker.closing || worker.isPaused() || !worker.isRunning()) return undefined;
      inBackground(() => worker.pause(true));
      return () => worker.resume();
    });
    this.#limitEarlyStops(worker);
  }

  /**
   * Hooks into a Bull queue. At shutdown it is paused in this process, not closed, because running calls may still add
   * jobs.
   */
  #adoptBull(queue: BullQueue, modules: ModulesContainer): void {
    if (this.#stops.has(queue)) return;
    const { handlers: registered } = queue;
    if (!registered) return this.#noteMissing(queue, 'bull', 'handlers');
    // `pause()` would connect a closed queue again, and so keep the process alive.
    this.#stops.set(queue, () => Object.keys(registered).length > 0 && (queue.closing ?? queue.pause(true)));
    this.#pauses.set(queue, () => {
      if (Object.keys(registered).length === 0 || queue.closing || queue.paused) return undefined;
      inBackground(() => queue.pause(true));
      return () => queue.resume(true);
    });
    // A proxy, because Nest may register the job handlers before or after this runs.
    queue.handlers = new Proxy(registered, {
      get: (handlers, name: string) =>
        handlers[name] &&
        this.#forJobs(
          handlers[name],
          () => bullProcessorOf(modules, queue, name),
          putBackInBull,
          queue.settings,
        ),
    });
    this.#adoptEvents(queue);
    this.#limitEarlyStops(queue);
  }

  /**
   * Event handlers, such as `@OnWorkerEvent('completed')`, belong to the job, so they may acquire locks during the drain
   * too.
   */
  #adoptEvents(emitter: BullMqWorker | BullQueue): void {
    wrapMethod(emitter, 'emit', (_, emit, ...args) =>
      this.lifecycle.runFetched(() => {
        const [event, job, error] = args;
        if (event === 'failed') reportIfLost(job as FailedJob | undefined, error);
        return emit(...args);
      }),
    );
  }

  /**
   * A shutdown hook may stop a worker before the drain, as `@nestjs/bullmq` 12.0.2 does. It then waits for the jobs, and
   * the drain waits for it. So the long waits of jobs end after half of the grace period, as they do in the drain.
   */
  #limitEarlyStops(worker: BullMqWorker | BullQueue): void {
    for (const method of ['close', 'pause'] as const)
      wrapMethod(worker as Record<typeof method, Handler>, method, (_, stop, ...args) => {
        const stopped = stop(...args);
        if (this.#comingGraceMs === undefined || this.#isPausing) return stopped;
        this.#paused.delete(worker);
        this.#graceOver = this.lifecycle.graceOver;
        const limit = realClock.schedule(this.#comingGraceMs / 2, () => this.lifecycle.endLongWaitsOfJobs());
        return Promise.resolve(stopped).finally(() => limit.cancel());
      });
  }

  #adoptAmqp(connection: AmqpConnection): void {
    if (this.#stops.has(connection)) return;
    if (!connection.wrapConsumer)
      return this.#noteMissing(connection, '@golevelup/nestjs-rabbitmq', 'wrapConsumer');
    let cancelled: Promise<unknown> | undefined;
    const cancel = (): Promise<unknown> =>
      (cancelled ??= Promise.allSettled(
        connection.consumerTags.map((tag) => connection.cancelConsumer(tag)),
      ));
    this.#stops.set(connection, cancel);
    this.#pauses.set(connection, () => void cancel()); // A consumer of RabbitMQ cannot pause.
    // Cancelling a consumer does not wait for the messages that it is handling. So track each message, which makes the
    // shutdown wait for it.
    wrapMethod(connection, 'wrapConsumer', (_, wrapConsumer, consume) =>
      wrapConsumer((message) =>
        this.lifecycle.runFetched(() => promiseOf(() => consume(message)).finally(this.#track())),
      ),
    );
  }

  #track(): () => void {
    const untrack = this.lifecycle.track();
    this.#busy += 1;
    return () => {
      this.#busy -= 1;
      untrack();
    };
  }

  #noteMissing(instance: object, library: keyof typeof TESTED_VERSIONS, member: string): void {
    const warning = warningOf('PACKAGE_UNSUPPORTED', {
      name: library,
      problem: `has no ${member}, which the shutdown needs. So its workers keep fetching jobs during a shutdown, and those that need a lock fail`,
      versions: TESTED_VERSIONS[library],
    });
    this.#unhooked.set(instance, warning);
    // Warn at once if the boot check has already run. With `manualRegistration`, a worker may be created after the
    // boot.
    if (this.#isChecked) raiseOnce(warning);
  }

  /** Wraps a queue's handler, so that its jobs may still acquire locks during the drain. */
  #forJobs(
    run: Handler,
    processorOf: () => Processor | undefined,
    putBack: typeof putBackInBull,
    settings: BullQueue['settings'],
    closesEarly = false,
  ): Handler {
    return (...args) => {
      const [job, token] = args as [RunningJob, unknown];
      const mustFinish = closesEarly && isLastAttempt(job);
      const result = this.lifecycle.runFetched(() => run(...args), mayWaitLong(job), mustFinish);
      if (!(result instanceof Promise)) return result;
      return result.catch(async (error: unknown) => {
        if (!this.#graceOver) throw error;
        const isCutOff = this.#graceOver.aborted || wasInterrupted(error);
        const wouldStall = this.replacesKill && settings?.maxStalledCount !== 0;
        const goesBack = (isCutOff && wouldStall) || hasRunNothing(processorOf(), error);
        throw goesBack ? await putBack(job, token, error) : error;
      });
    };
  }
}

function inBackground(command: () => unknown): void {
  promiseOf(command).catch(() => undefined); // The drain stops the worker in any case.
}

function isLastAttempt({ attemptsMade, opts }: RunningJob): boolean {
  return attemptsMade + 1 >= (opts.attempts ?? 1);
}

/** Bull fails a job at its `timeout` without stopping it, so such a job must not start late. */
function mayWaitLong(job: RunningJob): boolean {
  return isLastAttempt(job) && !job.opts.timeout;
}
