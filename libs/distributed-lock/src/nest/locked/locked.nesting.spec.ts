import { setTimeout as sleep } from 'node:timers/promises';

import { Injectable, Logger } from '@nestjs/common';
import { Test } from '@nestjs/testing';

import { recordEvents, useStandaloneLocks } from '../../../test/standalone-locks.js';
import { currentLease, Lease, lockKey, type LockEvent } from '../../core/index.js';
import { LockService } from '../../locks/index.js';
import { memoryStore } from '../../stores/memory/index.js';
import { CurrentLease } from '../methods/filled-parameters.js';
import { DistributedLockModule } from '../../module/index.js';
import { Locked } from './locked.js';

let events: LockEvent[];
let locks: LockService;

useStandaloneLocks((fixture) => ({ locks } = fixture), ['other']);
beforeEach(() => void (events = recordEvents(locks)));

const count = (type: LockEvent['type']): number => events.filter((event) => event.type === type).length;

describe('a locked method that is passed the lease of its caller', () => {
  class Parent {
    readonly tokens: (number | undefined)[] = [];

    @Locked('invoice:<id>')
    async pay(id: string, @CurrentLease() lease?: Lease): Promise<void> {
      this.tokens.push(lease?.token);
      await this.recalculate(id, lease);
    }

    @Locked('invoice:<0>')
    async recalculate(_id: string, @CurrentLease() lease?: Lease): Promise<void> {
      this.tokens.push(lease?.token);
      return Promise.resolve();
    }
  }

  class Child extends Parent {
    @Locked('invoice:<id>')
    override async pay(id: string, @CurrentLease() lease?: Lease): Promise<void> {
      this.tokens.push(lease?.token);
      await super.pay(id, lease);
    }
  }

  it('enters that hold: one token, one release, also through super', async () => {
    const child = new Child();
    await child.pay('42');
    expect(child.tokens).toHaveLength(3);
    expect(new Set(child.tokens)).toEqual(new Set([expect.any(Number)]));
    expect([count('acquired'), count('released')]).toEqual([1, 1]);
  });

  it('takes the lock itself when it is called alone', async () => {
    const parent = new Parent();
    await parent.recalculate('42');
    expect(parent.tokens).toEqual([expect.any(Number)]);
    expect([count('acquired'), count('released')]).toEqual([1, 1]);
  });

  it('takes turns with others that were passed the same lease', async () => {
    let inside = 0;
    let most = 0;
    class Parallel {
      @Locked('invoice:1')
      async both(@CurrentLease() lease?: Lease): Promise<void> {
        await Promise.all([this.one(lease), this.one(lease)]);
      }

      @Locked('invoice:1')
      async one(@CurrentLease() _lease?: Lease): Promise<void> {
        most = Math.max(most, ++inside);
        await sleep(2);
        inside -= 1;
      }
    }
    await new Parallel().both();
    expect([most, count('acquired')]).toEqual([1, 1]);
  });

  it('does not run when the lease is for another key, or has been released', async () => {
    const parent = new Parent();
    const lease = await locks.acquire('invoice:1');
    await expect(parent.pay('2', lease)).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining('belongs to "invoice:1"'),
    });
    await lease.release();
    await expect(parent.pay('1', lease)).rejects.toMatchObject({ code: 'LOCK_NOT_HELD' });
    expect(parent.tokens).toEqual([]);
  });
});

describe('a locked method that waits for the lock of its own caller', () => {
  @Injectable()
  class Forgetful {
    /** In a variable, so that the check at boot does not see it. */
    readonly inner = (id: string): Promise<void> => this.book(id);

    @Locked('invoice:<id>')
    async settle(id: string): Promise<void> {
      await this.inner(id);
    }

    @Locked('invoice:<0>', { waitMs: 5 })
    async book(_id: string): Promise<void> {}
  }

  it('ends with LOCK_TIMEOUT, and the text names the fix', async () => {
    await expect(new Forgetful().settle('1')).rejects.toMatchObject({
      code: 'LOCK_TIMEOUT',
      message: expect.stringMatching(/@CurrentLease\(\) lease\?: Lease.*keepContext\(queue\)/),
    });
    expect(count('own-chain-wait')).toBe(1);
  });

  it('is logged as a warning, once, however often and with whatever key it happens', async () => {
    const warned = jest.spyOn(Logger.prototype, 'warn').mockImplementation(() => undefined);
    const imports = [DistributedLockModule.forRoot({ store: memoryStore() })];
    const app = await Test.createTestingModule({ imports, providers: [Forgetful] }).compile();
    await app.init();
    for (const id of ['1', '1', '2'])
      await expect(app.get(Forgetful).settle(id)).rejects.toMatchObject({ code: 'LOCK_TIMEOUT' });
    await app.close();
    const warnings = warned.mock.calls;
    warned.mockRestore();
    expect(warnings).toEqual([
      [expect.stringMatching(/^\[NESTED_CALL_WAITS\] "invoice:1" may have to wait\. .*Pass the lease on/)],
    ]);
  });
});

describe('the option "lease"', () => {
  class Settle {
    constructor(
      readonly id: string,
      readonly lease?: Lease,
    ) {}
  }

  class SettleHandler {
    readonly tokens: (number | undefined)[] = [];

    @Locked('invoice:<command.id>', { lease: (command: Settle) => command.lease })
    async execute(command: Settle, @CurrentLease() lease?: Lease): Promise<string> {
      this.tokens.push(lease?.token);
      return Promise.resolve(command.id);
    }
  }

  let handler: SettleHandler;
  beforeEach(() => (handler = new SettleHandler()));

  it('finds the lease in a command, and takes the lock when there is none', async () => {
    await locks.withLock('invoice:1', (lease) => handler.execute(new Settle('1', lease)));
    expect(count('acquired')).toBe(1);
    await handler.execute(new Settle('1'));
    expect(count('acquired')).toBe(2);
    expect(handler.tokens[1]).toBeGreaterThan(handler.tokens[0] ?? Infinity);
  });

  it('does not hide a lease that is passed as the argument', async () => {
    await locks.withLock('invoice:1', (lease) => handler.execute(new Settle('1'), lease));
    expect(count('acquired')).toBe(1);
  });

  it('rejects a value that is no longer a lease, such as in a command that went through JSON', async () => {
    const sent = locks.withLock('invoice:1', ({ key, token }) =>
      handler.execute(JSON.parse(JSON.stringify({ id: '1', lease: { key, token } })) as Settle),
    );
    await expect(sent).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining('it cannot go through JSON, or to another process'),
    });
    expect(handler.tokens).toEqual([]);
  });
});

describe('two @Locked on one method', () => {
  class Twice {
    @Locked('a:<id>')
    @Locked('b:<id>')
    async run(id: string, @CurrentLease() lease?: Lease): Promise<unknown[]> {
      const held = [currentLease(`a:${id}`), currentLease(`b:${id}`)];
      return Promise.resolve([lease?.key, ...held.map((one) => one?.key)]);
    }
  }

  it('take both locks, and the parameter belongs to the inner one', async () => {
    await expect(new Twice().run('1')).resolves.toEqual(['b:1', 'a:1', 'b:1']);
    expect(count('acquired')).toBe(2);
  });

  it('enter the inner lock with a lease of it, and take the outer one', async () => {
    const nested = locks.withLock('b:1', (lease) => new Twice().run('1', lease));
    await expect(nested).resolves.toEqual(['b:1', 'a:1', 'b:1']);
    expect(count('acquired')).toBe(2);
  });

  it('are rejected with the same key when the class is loaded: the inner one would wait for the outer one', () => {
    const declare = (): unknown => {
      class Same {
        @Locked('invoice:<id>')
        @Locked(lockKey('invoice:<id>'))
        async run(id: string): Promise<string> {
          return Promise.resolve(id);
        }
      }
      return Same;
    };
    expect(declare).toThrow(/^Same\.run has two @Locked with the key 'invoice:<id>'.*Remove one/);
  });

  it('may have the same key in two stores', async () => {
    class InBoth {
      @Locked('invoice:<id>')
      @Locked('invoice:<id>', { store: 'other' })
      async run(id: string): Promise<string> {
        return Promise.resolve(id);
      }
    }
    await expect(new InBoth().run('1')).resolves.toBe('1');
  });
});
