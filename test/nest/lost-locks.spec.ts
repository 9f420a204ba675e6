import { once } from 'node:events';

import { Logger } from '@nestjs/common';
import { Cron, ScheduleModule } from '@nestjs/schedule';
import { Test, type TestingModule } from '@nestjs/testing';
import {
  CurrentLease,
  DistributedLockModule,
  type Lease,
  Locked,
  LockService,
  memoryStore,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { eventually } from '../support/eventually.js';

describe('The log of a process that has lost a lock while its work hangs', () => {
  const store = memoryStore();
  const terminal = new LockService({ name: 'terminal', stores: { default: store } });
  let application: TestingModule;
  let warned: jest.SpyInstance;
  beforeAll(async () => {
    warned = jest.spyOn(Logger.prototype, 'warn').mockImplementation(() => undefined);
    const imports = [DistributedLockModule.forRoot({ store, name: 'billing-1' })];
    application = await Test.createTestingModule({ imports }).compile();
  });
  afterAll(async () => {
    await application.close();
    warned.mockRestore();
  });

  /** Acquires the lock, lets `takeAway` remove it, and renews the lease so that the owner notices the loss. */
  async function loses(key: string, takeAway: (token: number) => Promise<unknown>): Promise<void> {
    const lease = await application.get(LockService).acquire(key);
    await takeAway(lease.token);
    await expect(lease.extend(15_000)).rejects.toMatchObject({ code: 'LEASE_LOST' });
  }

  it('says once that a later write was rejected', async () => {
    const locks = application.get(LockService);
    let token = 0;
    await loses('invoice:41', (held) =>
      terminal.forceRelease('invoice:41', { token: (token = held), reason: 'hangs' }),
    );
    const write = { key: 'invoice:41', template: 'invoice:<id>', store: 'default', entity: 'Invoice' };
    for (const one of [token + 1, token, token])
      locks.events.emit({
        type: 'stale-write-refused',
        ...write,
        token: one,
        late: null,
        heldMs: null,
        successor: null,
      });
    expect(warned.mock.calls.flat().filter((line) => line.includes('STALE_WRITE_REJECTED'))).toEqual([
      expect.stringContaining('"invoice:41"'),
    ]);
  });

  it('says at once who has released it, and why', async () => {
    await loses('invoice:42', (token) =>
      terminal.forceRelease('invoice:42', { token, reason: 'Ann: it hangs' }),
    );
    const line =
      /^\[LOCK_LOST\] Lock "invoice:42" was lost after .* It was force-released: "Ann: it hangs"\./;
    await eventually(() => expect(warned).toHaveBeenCalledWith(expect.stringMatching(line)));
  });

  it('names the possible causes if no operator has given a reason', async () => {
    await loses('invoice:43', async () => {
      const { ownerId = '' } = (await store.look?.('invoice:43', 1_000)) ?? {};
      await store.release({ key: 'invoice:43', ownerId, keepForMs: 0 }, 1_000);
    });
    const line =
      /^\[LOCK_LOST\] Lock "invoice:43" was lost after .* force-released, or another owner holds it\./;
    await eventually(() => expect(warned).toHaveBeenCalledWith(expect.stringMatching(line)));
  });

  it('says that its time is over, although no other owner wants it', async () => {
    await application.get(LockService).acquire('invoice:44', { maxHoldMs: 100 });
    const line =
      /^\[LOCK_LOST\] Lock "invoice:44" was lost after \d+ ms\. It exceeded maxHoldMs\..*raise maxHoldMs/;
    await eventually(() => expect(warned).toHaveBeenCalledWith(expect.stringMatching(line)));
  });
});

it('a paused job logs the loss of its own lock, and not those of its tick', async () => {
  const warned = jest.spyOn(Logger.prototype, 'warn').mockImplementation(() => undefined);
  let signal: AbortSignal | undefined;
  class Poller {
    @Cron('* * * * * *')
    @Locked('poller')
    async poll(@CurrentLease() lease?: Lease) {
      if (!signal) await once((signal = lease!.signal), 'abort');
    }
  }
  const clock = new ManualClock();
  const root = DistributedLockModule.forRoot({ store: memoryStore({ clock }), clock });
  const application = await Test.createTestingModule({
    imports: [ScheduleModule.forRoot(), root],
    providers: [Poller],
  }).compile();
  const lost: string[] = [];
  application
    .get(LockService)
    .events.subscribe(({ type, key }) => void (type === 'lease-lost' && lost.push(key)));
  await application.init();
  await eventually(() => expect(signal).toBeDefined());
  clock.block(600_000);
  await clock.advance(1);
  await eventually(() => expect(lost.length).toBeGreaterThan(1));
  await application.close();

  expect(warned.mock.calls.flat().filter((line) => line.includes('LOCK_LOST'))).toEqual([
    expect.stringContaining('"poller"'),
  ]);
  warned.mockRestore();
});
