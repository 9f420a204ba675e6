import { jest } from '@jest/globals';
import { Injectable } from '@nestjs/common';
import { Test, type TestingModule } from '@nestjs/testing';

import {
  DistributedLockModule,
  Idempotent,
  LeaderElection,
  Leading,
  Locked,
  LockService,
  memoryStore,
} from 'nestjs-distributed-lock';

describe('Options from the environment', () => {
  let app: TestingModule | undefined;
  let warnings: string[];

  beforeEach(() => {
    warnings = [];
    jest.spyOn(process, 'emitWarning').mockImplementation((message) => void warnings.push(String(message)));
  });
  afterEach(async () => {
    await app?.close();
    app = undefined;
    jest.restoreAllMocks();
  });

  async function boot(options: object, providers: (new () => object)[] = []) {
    const imports = [
      DistributedLockModule.forRootAsync({ useFactory: () => ({ store: 'memory:', ...options }) }),
    ];
    app = await Test.createTestingModule({ imports, providers }).compile();
    return app.init();
  }

  function recordingStore() {
    const store = memoryStore();
    const tryAcquire = jest.spyOn(store, 'tryAcquire');
    return { store, ttls: () => tryAcquire.mock.calls.map(([claim]) => claim.ttlMs) };
  }

  it.each([
    ['5000', 5_000],
    [' 60_000 ', 60_000],
    ['"30s"', 30_000],
    ['9000ms', 9_000],
    ['1.5m', 90_000],
    ['1 h', 3_600_000],
    ['', 15_000],
  ])('reads the duration %j in the module, a decorator and a call', async (ttlMs, expected) => {
    @Injectable()
    class Billing {
      @Locked('invoice', { ttlMs: ttlMs as never })
      async pay() {}
    }
    const { store, ttls } = recordingStore();
    const booted = await boot({ store, defaults: { ttlMs } }, [Billing]);
    await booted.get(LockService).withLock('a', () => undefined);
    await booted.get(Billing).pay();
    await booted.get(LockService).withLock('a', { ttlMs: ttlMs as never }, () => undefined);
    expect(ttls()).toEqual([expected, expected, expected]);
    expect(warnings).toEqual([]);
  });

  it.each(['30 seconds', '0x10', '5,000', 's', 'undefined'])('rejects the duration %j', async (ttlMs) => {
    await expect(boot({ defaults: { ttlMs } })).rejects.toThrow(`ttlMs is '${ttlMs}'`);
  });

  it.each([
    ['false', 0],
    ['FALSE', 0],
    ['0', 0],
    ['true', 1],
    ['1', 1],
  ])('reads campaign: %j', async (campaign, roles) => {
    @Injectable()
    class Feed {
      @Leading('feed')
      async read() {}
    }
    expect((await boot({ campaign }, [Feed])).get(LeaderElection).roles).toHaveLength(roles);
  });

  it.each(['', ' ', '""'])('treats the store URL %j as unset', async (store) => {
    await expect(boot({ store })).rejects.toThrow('No store is set.');
  });

  it.each([
    [{ namspace: 'a' }, 'Did you mean "namespace"?'],
    [{ ttlMs: 1 }, 'Did you mean "defaults.ttlMs"?'],
    [{ defaults: { ttl: 1 } }, '"defaults.ttl" is unknown. Did you mean "defaults.ttlMs"?'],
    [{ idempotency: { retentionMs: 1 } }, 'Did you mean "idempotency.defaults.retentionMs"?'],
    [{ idempotency: { onEvent: 'log' } }, '"idempotency.onEvent" must be a function.'],
    [{ campaign: 'undefined' }, '"campaign" is neither true nor false.'],
    [{ filter: '' }, '"filter" is neither true nor false.'],
    [{ campaign: 'off' }, '"campaign" is neither true nor false.'],
    [{ tenant: 'acme' }, '"tenant" must be a function.'],
    [{ password: 'hunter2' }, '"password" is unknown.'],
  ])('rejects %j', async (options, mistake) => {
    const booting = boot(options);
    await expect(booting).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining(mistake),
    });
    await expect(booting).rejects.not.toThrow('hunter2');
  });

  it.each([
    [
      Idempotent('payment', { retention: 5 } as object),
      /^@Idempotent on Billing.pay.*Did you mean "retentionMs"/,
    ],
    [Locked('invoice', { onBusy: 'Skip' as 'throw' }), /^@Locked on Billing.pay.*Did you mean "skip"/],
  ])(
    'rejects the options of decorator %# when its class loads, and names the method',
    (Decorator, mistake) => {
      const load = () => {
        class Billing {
          @Decorator
          async pay() {}
        }
        return Billing;
      };
      expect(load).toThrow(mistake);
    },
  );
});
