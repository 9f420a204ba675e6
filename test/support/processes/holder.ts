import { join } from 'node:path';

import type { Lease } from 'nestjs-distributed-lock';

import { startStopping, type StoppingProcess } from '../servers/index.js';
import type { HolderResponse, HolderOrder } from './holder-process.js';

/** A process that takes a lock and stops itself. */
export type Holder = StoppingProcess<HolderResponse>;

export function startHolder(order: HolderOrder): Holder {
  return startStopping<HolderResponse>(join(__dirname, 'holder-process.ts'), order);
}

/** A holder that was stopped beyond its ttl goes on: its first read reports the loss, and `next` stays the owner. */
export async function expectLossLearned(holder: Holder, next: Lease): Promise<void> {
  const result = await holder.finish();
  expect(result).toMatchObject({ firstRead: 'LEASE_LOST', section: 'LEASE_LOST' });
  expect(next.token).toBeGreaterThan(result.token);
  next.assertHeld();
  expect(await next.release()).toBe('released');
}
