import { memoryStore } from '../stores/memory/index.js';
import { currentLease } from '../core/index.js';
import { LockService } from './lock-service.js';

describe('LockService', () => {
  it('runs 1 000 parallel calls one at a time, resolves all and leaves nothing behind', async () => {
    const locks = new LockService({ stores: { default: memoryStore() } });
    let inside = 0;
    let most = 0;
    let count = 0;
    const call = async (): Promise<number> =>
      locks.withLock('invoice:1', { waitMs: 60_000 }, async (lease) => {
        most = Math.max(most, ++inside);
        const read = count;
        await new Promise((resolve) => setImmediate(resolve));
        count = read + 1;
        inside -= 1;
        expect(currentLease()).toBe(lease);
        return lease.token;
      });
    const tokens = await Promise.all(Array.from({ length: 1_000 }, call));
    expect(most).toBe(1);
    expect(count).toBe(1_000);
    expect([...tokens].sort((a, b) => a - b)).toEqual(tokens);
    expect(new Set(tokens).size).toBe(1_000);
    expect(locks.busy).toBe(false);
    await locks.close();
  });

  it('accepts undefined in place of the options, as a caller in JavaScript may pass it', async () => {
    const locks = new LockService({ stores: { default: memoryStore() } });
    const options = undefined as unknown as { waitMs: number };
    expect(await locks.withLock('invoice:1', options, ({ key }) => key)).toBe('invoice:1');
    await locks.close();
  });
});
