// A call waits 20 seconds for a store that is down. A unit test must not: its clock may never advance, and its timeout is
// shorter.

import { Test } from '@nestjs/testing';
import {
  DistributedLockModule,
  IdempotencyService,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
  type Clock,
  type LockDefaults,
} from 'nestjs-distributed-lock';
import { LockTesting, ManualClock } from 'nestjs-distributed-lock/testing';

import { connectionRefused } from '../../../libs/distributed-lock/test/scripted-store.js';
import { Opened } from '../../support/opened.js';
import { setNodeEnv } from './logged-app.js';

const UNAVAILABLE = { code: 'STORE_UNAVAILABLE', outcome: 'not-started' };
const NO_WAIT = { waitMs: 0 };
const opened = new Opened();
const work = () => 'ran';

afterEach(() => jest.restoreAllMocks());

interface Setting {
  readonly clock?: Clock;
  readonly defaults?: Pick<LockDefaults, 'outageWaitMs'>;
}

// Each store rejects one command. So a call that waits for the outage runs, and any other fails.

function lockStore(clock?: Clock) {
  const store = memoryStore({ clock });
  jest.spyOn(store, 'tryAcquire').mockImplementationOnce(connectionRefused);
  return store;
}

function lockService(setting: Setting) {
  const locks = new LockService({ stores: { default: lockStore(setting.clock) }, ...setting });
  opened.atEnd(() => locks.close(0));
  return { open: () => locks.open(), call: () => locks.withLock('order', NO_WAIT, work) };
}

function idempotencyService(setting: Setting) {
  const store = memoryIdempotencyStore({ clock: setting.clock });
  jest.spyOn(store, 'claim').mockImplementationOnce(connectionRefused);
  const calls = new IdempotencyService({ store, ...setting });
  opened.atEnd(() => calls.close({ graceMs: 0 }));
  return { open: () => calls.open(), call: () => calls.runOnce('order', NO_WAIT, work) };
}

describe.each([
  ['LockService', lockService],
  ['IdempotencyService', idempotencyService],
])('a standalone %s whose store is unreachable', (_, create) => {
  it('does not wait in a test', async () => {
    setNodeEnv('test');
    await expect(create({}).call()).rejects.toMatchObject(UNAVAILABLE);
  });

  it('does not wait on a manual clock, even if it is open and NODE_ENV is not "test"', async () => {
    setNodeEnv('development');
    const { open, call } = create({ clock: new ManualClock() });
    await open();
    await expect(call()).rejects.toMatchObject(UNAVAILABLE);
  });

  it('waits in a test that has opened it', async () => {
    setNodeEnv('test');
    const { open, call } = create({});
    await open();
    expect(await call()).toBe('ran');
  });

  it('waits outside tests', async () => {
    setNodeEnv('development');
    expect(await create({}).call()).toBe('ran');
  });

  it('waits on a manual clock if outageWaitMs is set', async () => {
    const clock = new ManualClock();
    const result = create({ clock, defaults: { outageWaitMs: 20_000 } }).call();
    await clock.advance(5_000);
    expect(await result).toBe('ran');
  });
});

it('an application waits for its store, also in a test', async () => {
  setNodeEnv('test');
  const imports = [DistributedLockModule.forRoot({ store: lockStore() })];
  const app = await Test.createTestingModule({ imports }).compile();
  opened.atEnd(() => app.close());
  expect(await app.get(LockService).withLock('order', NO_WAIT, work)).toBe('ran');
});

describe('a call in LockTesting.unavailable()', () => {
  const imports = {
    'install()': () => (LockTesting.install(), [DistributedLockModule]),
    'module()': () => [LockTesting.module()],
  };

  afterEach(() => LockTesting.uninstall());

  it.each(Object.entries(imports))('fails without a timer under %s', async (_, begin) => {
    setNodeEnv('development');
    const app = await Test.createTestingModule({ imports: begin() }).compile();
    await app.init();
    opened.atEnd(() => app.close());
    jest.useFakeTimers({ doNotFake: ['nextTick', 'setImmediate'] });
    const outcomes = await LockTesting.unavailable(() =>
      Promise.allSettled([
        app.get(LockService).withLock('order', NO_WAIT, work),
        app.get(IdempotencyService).runOnce('order', NO_WAIT, work),
      ]),
    ).finally(() => jest.useRealTimers());
    expect(outcomes).toMatchObject([{ reason: UNAVAILABLE }, { reason: UNAVAILABLE }]);
  });
});
