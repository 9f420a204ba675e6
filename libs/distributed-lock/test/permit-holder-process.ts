// A replica of test/guarantees/locks/races/permits-under-faults.full.spec.ts. It loads no framework, so that it starts fast.

import { randomUUID } from 'node:crypto';
import { appendFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { isLockError, type Lease } from '../src/core/index.js';
import { LockService } from '../src/locks/index.js';
import { storesAt } from '../src/store-loader/stores-at.js';

const [url = '', history = '', key = '', permits] = process.argv.slice(2);
const options = { permits: Number(permits), ttlMs: 2_000, waitMs: Infinity };
const locks = new LockService({ stores: { default: (await storesAt(url)).locks } });
/** `rest`, or a signal that the process sends to itself when it next holds a permit. */
let order: string | undefined;
process.on('message', (message: string) => (order = message)).on('disconnect', () => process.exit());

/** All processes of a machine share this clock. */
const nowMs = (): number => Number(process.hrtime.bigint()) / 1e6;

/** A visit counts until its lease's deadline, unless a second line ends it sooner. */
async function visit(lease: Lease): Promise<void> {
  const [id, fromMs] = [randomUUID(), nowMs()];
  const deadlineMs = fromMs + lease.remainingMs;
  const note = (toMs: number): void =>
    appendFileSync(history, `${JSON.stringify({ id, pid: process.pid, fromMs, toMs })}\n`);
  note(deadlineMs);
  if (order?.startsWith('SIG')) {
    process.send?.('signalled');
    process.kill(process.pid, order);
    order = undefined;
  }
  await sleep(150);
  note(Math.min(nowMs(), deadlineMs));
}

async function keepVisiting(): Promise<void> {
  while (order !== 'rest') {
    await locks.withLock(key, options, visit).catch((error: unknown) => {
      if (!isLockError(error)) throw error;
    });
    await sleep(50);
  }
}

await Promise.all(Array.from({ length: options.permits }, keepVisiting));
process.send?.('rests');
