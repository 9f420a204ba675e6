// A replica with the billing loop of the manual, and the dashboard. Its wall clock is manual. It also runs on 2.0.
import 'reflect-metadata';

import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';

import { Module, type INestApplication } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import {
  CurrentAttempt,
  CurrentLease,
  DistributedLockModule,
  Idempotent,
  Lease,
  Locked,
  LockService,
  ScheduledJobs,
  type Attempt,
} from 'nestjs-distributed-lock';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';

export interface Faults {
  /** Customer 5 is declined, and the twenty after it meet an outage. */
  readonly isDown?: boolean;
  /** What happens once, at customer 10. */
  readonly halfway?: 'blocks' | 'hangs' | 'charges until the shutdown';
}

const CUSTOMERS = 25;
const TTL_MS = 6_000;
const HALFWAY = 10;
let nowMs = Date.now();
Date.now = () => nowMs;
let app: INestApplication | undefined;
let faults: Faults = {};
let hasSteps = false;
let seen = { charged: [] as number[], caught: [] as number[], log: [] as string[], isHalfway: false };

class Billing {
  @Cron('0 6 1 * *', { timeZone: 'UTC', waitForCompletion: true })
  @Locked('billing', { ttlMs: TTL_MS })
  async run(_plannedAt: Date, @CurrentLease() lease: Lease) {
    const errors: unknown[] = [];
    for (let id = 1; id <= CUSTOMERS; id += 1) {
      if (id === HALFWAY && faults.halfway && !seen.isHalfway) await stall();
      lease.signal.throwIfAborted();
      app!.get(LockService).shutdownSignal.throwIfAborted();
      try {
        await (hasSteps ? this.billInSteps(id) : this.bill(id));
      } catch (error) {
        seen.caught.push(id);
        errors.push(error);
      }
    }
    if (errors.length > 0) throw new AggregateError(errors);
  }

  @Idempotent('bill:<id>', { perTick: true })
  async bill(id: number) {
    await charge(id);
  }

  @Idempotent('charge:<id>', { perTick: true })
  async billInSteps(id: number, @CurrentAttempt() attempt?: Attempt) {
    await attempt!.step('charge', id, charge, { onUnknown: 'rerun', keyTtlMs: 7 * 86_400_000 });
  }
}

async function stall() {
  seen.isHalfway = true;
  if (faults.halfway === 'hangs') await new Promise(() => undefined);
  if (faults.halfway !== 'blocks') return;
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, TTL_MS + 500);
  await sleep(100);
}

async function charge(id: number) {
  if (faults.isDown && id >= 5) throw new Error(id === 5 ? 'card declined' : 'Bad Gateway');
  seen.charged.push(id);
  if (id === HALFWAY && faults.halfway === 'charges until the shutdown')
    await once(app!.get(LockService).shutdownSignal, 'abort');
}

const commands = {
  /** Returns the URL of the dashboard. */
  async boot(options: { store: string; namespace: string; name?: string }, atMs: number, steps = false) {
    await commands.stop();
    [nowMs, hasSteps, faults] = [atMs, steps, {}];
    seen = { charged: [], caught: [], log: [], isHalfway: false };
    const isOnRedis = options.store.startsWith('redis:');
    const store = isOnRedis ? { url: options.store, requirePersistence: false } : options.store;
    @Module({
      imports: [
        ScheduleModule.forRoot(),
        DistributedLockModule.forRoot({ ...options, store }),
        LockDashboardModule.forRoot({ allowRelease: true, guards: [{ canActivate: () => true }] }),
      ],
      providers: [Billing],
    })
    class App {}
    const note = (text: unknown) => seen.log.push(String(text));
    const logger = { log() {}, warn: note, error: note };
    app = await NestFactory.create(App, { logger, abortOnError: false, forceCloseConnections: true });
    await app.listen(0, '127.0.0.1');
    return `${await app.getUrl()}/locks`;
  },

  /** Lets the job's real timer fire, and waits for its run. */
  async fire(tickMs: number, given: Faults) {
    const [job] = app!.get(SchedulerRegistry).getCronJobs().values();
    await job!.stop();
    [nowMs, faults] = [tickMs - 20, given];
    job!.start();
    nowMs = tickMs + 5;
    do await sleep(40);
    while (job!.isCallbackRunning);
  },

  setFaults: (given: Faults) => void (faults = given),
  repeat: (tickMs: number) => app!.get(ScheduledJobs).repeat('billing', new Date(tickMs)),
  startRepeat: (tickMs: number): void => void commands.repeat(tickMs).catch(() => undefined),
  history: () => app!.get(ScheduledJobs).history('billing'),
  seen: () => seen,
  async stop() {
    await app?.close();
    app = undefined;
  },
};
export type Commands = typeof commands;

process.on('message', ([name, args]: [keyof Commands, never[]]) => {
  Promise.resolve((commands[name] as (...given: never[]) => unknown)(...args)).then(
    (value) => process.send?.({ value }),
    (error: unknown) => process.send?.({ error: String(error) }),
  );
});
process.once('disconnect', () => process.exit());
