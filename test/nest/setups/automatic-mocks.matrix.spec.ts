import { join } from 'node:path';

import { Injectable, type Type } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { Idempotent, Locked, LockService } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { installPinned } from '../../support/pinned-packages.js';

const folder = installPinned('mockers', {
  '@automock/adapters.nestjs': '2.1.0',
  '@automock/jest': '2.1.2',
  '@golevelup/ts-jest': '3.0.0',
  '@suites/di.nestjs': '3.1.0',
  '@suites/doubles.jest': '3.1.0',
  '@suites/unit': '3.1.1',
});
const load = (name: string) => jest.requireActual(join(folder, 'node_modules', name));
const { createMock } = load('@golevelup/ts-jest');

@Injectable()
class Bank {
  charge(_id: string): void {}
}

@Injectable()
class Service {
  constructor(readonly bank: Bank) {}

  async pay(id: string): Promise<string> {
    this.bank.charge(id);
    return `paid ${id}`;
  }
}

class OneLock extends Service {
  @Locked('payment:<id>', { waitMs: 0 })
  override pay(id: string) {
    return super.pay(id);
  }
}

/** Its property is injected twice, and the second assignment passes no setter. */
class TwoLocks extends OneLock {
  @Locked('payment:<0>')
  async refund(_id: string) {}
}

class LockedOnce extends Service {
  @Idempotent('payment:<id>')
  @Locked('payment:<id>', { waitMs: 0 })
  override pay(id: string) {
    return super.pay(id);
  }
}

const withMocker = (mocker: () => object) => async (type: Type<Service>) => {
  const builder = Test.createTestingModule({ providers: [type] });
  const module = await builder.useMocker((token) => (token === Bank ? createMock() : mocker())).compile();
  return module.get(type);
};

const MOCKERS: Record<string, (type: Type<Service>) => Promise<Service>> = {
  Suites: async (type) => (await load('@suites/unit').TestBed.solitary(type).compile()).unit,
  Automock: async (type) => load('@automock/jest').TestBed.create(type).compile().unit,
  'useMocker() with createMock()': withMocker(createMock),
  'useMocker(createMock)': async (type) =>
    (
      await Test.createTestingModule({ providers: [type] })
        .useMocker(createMock)
        .compile()
    ).get(type),
  'useMocker() with a strict createMock()': withMocker(() => createMock({}, { strict: true })),
  'useMocker() with empty objects': withMocker(() => ({})),
};

const setUp = () => LockTesting.setup({ afterEach: () => undefined });
afterEach(() => LockTesting.uninstall());

describe.each(Object.entries(MOCKERS))('under %s', (_name, create) => {
  describe.each([
    [OneLock, 2],
    [TwoLocks, 2],
    [LockedOnce, 1],
  ])('%p', (type, runs) => {
    it('names LockTesting.setup(), and does not run without it', async () => {
      const service = await create(type);
      await expect(service.pay('1')).rejects.toThrow('LockTesting.setup()');
      expect(service.bank.charge).not.toHaveBeenCalled();
    });

    it('runs under its lock after LockTesting.setup()', async () => {
      setUp();
      const service = await create(type);
      expect([await service.pay('1'), await service.pay('1')]).toEqual(['paid 1', 'paid 1']);
      await LockTesting.holdElsewhere('payment:2');
      await expect(service.pay('2')).rejects.toMatchObject({ code: 'LOCK_TIMEOUT' });
      expect(service.bank.charge).toHaveBeenCalledTimes(runs);
    });
  });
});

describe("a test's own mock of LockService", () => {
  const withLock = async () => 'mocked';
  const asItself = (mock: object) => Object.assign(mock, { self: mock });
  const MOCKS: Record<string, () => object> = {
    'a plain object': () =>
      asItself({
        withLock,
        fences: {},
        runtime: { transactions: { untracked: { check: () => undefined } } },
      }),
    'a createMock() that is its own self': () => asItself(createMock({ withLock })),
    'a createMock() with a stub below self': () => {
      const mock = createMock();
      mock.self.withLock.mockImplementation(withLock);
      return mock;
    },
  };

  it.each(Object.entries(MOCKS))('gets the calls of a decorator if it is %s', async (_name, mock) => {
    const service = await withMocker(mock)(OneLock);
    setUp();
    expect(await service.pay('1')).toBe('mocked');
  });

  it('is injected into a constructor', async () => {
    @Injectable()
    class Direct {
      constructor(readonly locks: LockService) {}
    }
    setUp();
    const useValue = createMock({ withLock });
    const module = await Test.createTestingModule({
      providers: [Direct, { provide: LockService, useValue }],
    }).compile();
    expect(await module.get(Direct).locks.withLock('payment:1', () => 'real')).toBe('mocked');
  });
});
