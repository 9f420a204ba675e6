import { Test } from '@nestjs/testing';
import ioredis from 'ioredis';
import { DistributedLockModule, LockService, type DistributedLockOptions } from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { Opened } from '../../support/opened.js';

jest.mock('ioredis', () => jest.requireActual('ioredis-mock'));

const URL = `unix://${import.meta.dirname}/unused.sock`;
const ADVICE = /ioredis-mock.*overrideProvider\(LockService\)/;
const opened = new Opened();
afterEach(() => LockTesting.uninstall());

const moduleWith = (options: DistributedLockOptions) =>
  Test.createTestingModule({ imports: [DistributedLockModule.forRoot(options)] });

describe('with ioredis-mock', () => {
  it('a URL fails the boot without waiting for a server', async () => {
    await expect(moduleWith({ store: URL }).compile()).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringMatching(ADVICE),
    });
  });

  it('a given client boots, and its first lock names the fix', async () => {
    const app = await moduleWith({ store: redisStore({ client: new ioredis.default() }) }).compile();
    opened.atEnd(() => app.close());
    await expect(app.get(LockService).tryAcquire('report')).rejects.toThrow(ADVICE);
  });

  it('the advised override gives working locks', async () => {
    const app = await moduleWith({ store: URL })
      .overrideProvider(LockService)
      .useValue(LockTesting.install())
      .compile();
    opened.atEnd(() => app.close());
    const locks = app.get(LockService);
    expect(await locks.withLock('report', () => locks.tryAcquire('report'))).toBeNull();
  });
});
