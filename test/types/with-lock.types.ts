/* Checked by the compiler (npm run typecheck), never run: the result of withLock() for each value of onBusy. */
import type { LockService } from 'nestjs-distributed-lock';

declare const locks: LockService;

export const plain: Promise<number> = locks.withLock('a', { waitMs: 0 }, () => 1);
export const thrown: Promise<number> = locks.withLock('a', { onBusy: 'throw' }, () => 1);
export const skipped: Promise<number | undefined> = locks.withLock<number>('a', { onBusy: 'skip' }, () => 1);
export const replaced: Promise<number | string> = locks.withLock('a', { onBusy: ({ key }) => key }, () => 1);

// @ts-expect-error -- a skipped call has no result
export const unchecked: Promise<number> = locks.withLock('a', { onBusy: 'skip' }, () => 1);
// @ts-expect-error -- acquire() has no onBusy
void locks.acquire('a', { onBusy: 'skip' });

// eslint-disable-next-line @typescript-eslint/no-explicit-any -- as ConfigService.get() returns it
declare const configured: any;
export const untyped: Promise<number> = locks.withLock('a', configured, () => 1);
export const spread: Promise<number> = locks.withLock('a', { ...configured, waitMs: 0 }, () => 1);
