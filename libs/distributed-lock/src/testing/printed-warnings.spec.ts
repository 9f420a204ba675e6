import { Logger } from '@nestjs/common';
import { Test, type TestingModule } from '@nestjs/testing';

import { memoryIdempotencyStore } from '../stores/memory/index.js';
import { LockTesting } from './index.js';
import { DistributedLockModule } from '../module/index.js';
import { Idempotent, Locked, type IdempotencyModuleOptions } from '../nest/index.js';

class Receipt {
  id = '1';
}

class Billing {
  @Idempotent('receipt:<id>')
  async receipt(id: string): Promise<Receipt> {
    return Object.assign(new Receipt(), { id });
  }

  @Idempotent('payment:<id>')
  @Locked('invoice:<id>')
  async pay(id: string): Promise<string> {
    return id;
  }
}

describe("under the logger of Nest's testing module", () => {
  let app: TestingModule;
  let printed: string[];

  async function boot(idempotency: IdempotencyModuleOptions = {}): Promise<void> {
    printed = [];
    for (const stream of [process.stdout, process.stderr])
      jest.spyOn(stream, 'write').mockImplementation((text) => printed.push(String(text)) > 0);
    const imports = [DistributedLockModule.forRoot({ store: 'memory:', idempotency })];
    app = await Test.createTestingModule({ imports, providers: [Billing] }).compile();
    await app.init();
  }

  afterEach(async () => {
    await app.close();
    jest.restoreAllMocks();
  });

  it('a test that may get an old result prints why', async () => {
    await boot({ store: Object.assign(memoryIdempotencyStore(), { resetForTest: undefined }) });
    await LockTesting.resetDatabase(app);
    expect(printed).toEqual([expect.stringMatching(/WARN.*\[DistributedLock\].*\[RECORDS_NOT_RESET\]/)]);
  });

  it('a result that cannot be stored is printed, and a spy on the logger still gets it', async () => {
    await boot();
    const warn = jest.spyOn(Logger.prototype, 'warn');
    await app.get(Billing).receipt('1');
    const line = expect.stringContaining('[RESULT_NOT_STORED]');
    expect([printed, warn.mock.calls]).toEqual([[line], [[line]]]);
  });

  it('a clean test prints nothing', async () => {
    await boot();
    await app.get(Billing).pay('1');
    await app.get(Billing).pay('1');
    await LockTesting.resetDatabase(app);
    expect(printed).toEqual([]);
  });

  it('a test that turns the logger off prints nothing', async () => {
    await boot();
    app.useLogger(false);
    await app.get(Billing).receipt('2');
    expect(printed).toEqual([]);
  });
});
