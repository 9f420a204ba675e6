import { type IntervalHistogram, monitorEventLoopDelay } from 'node:perf_hooks';

import type { Type } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, type DistributedLockOptions } from 'nestjs-distributed-lock';

import type { Opened } from '../../../support/opened.js';

/** Boots `Service` with the README's options. `outages` collects the outages that the application logs. */
export async function boot<T>(opened: Opened, Service: Type<T>, options: DistributedLockOptions) {
  const outages: string[] = [];
  const log = (line: unknown) =>
    void (String(line).includes('STORE_UNAVAILABLE') && outages.push(String(line)));
  const locks = DistributedLockModule.forRoot({
    namespace: 'load',
    ...options,
  });
  const app = await NestFactory.createApplicationContext(
    { module: class AppModule {}, imports: [locks], providers: [Service] },
    { logger: { log, warn: log, error: log }, abortOnError: false },
  );
  opened.atEnd(() => app.close());
  return { app, service: app.get(Service), outages };
}

/**
 * A pause of some seconds times commands out, and a longer one ends leases. The suites print the output of a file that
 * fails, so this tells a stalled machine from a fault of the library.
 */
export function logLongestPause(): void {
  let delays: IntervalHistogram;
  beforeEach(() => {
    delays = monitorEventLoopDelay();
    delays.enable();
  });
  afterEach(() => {
    delays.disable();
    const pauseMs = Math.round(delays.max / 1e6);
    console.log(`The longest pause of the process was ${pauseMs} ms: ${expect.getState().currentTestName}`);
  });
}

/** Resolves with `ok`, or with the code of the call's error. */
export const outcomeOf = (call: Promise<unknown>) =>
  call.then(
    () => 'ok',
    (error: Error & { code?: string }) => error.code ?? error.message,
  );

export async function countOutcomes(outcomes: Iterable<Promise<string>>) {
  const counts: Record<string, number> = {};
  for (const outcome of await Promise.all(outcomes)) counts[outcome] = (counts[outcome] ?? 0) + 1;
  return counts;
}
