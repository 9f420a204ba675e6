import { recordEvents, useStandaloneLocks } from '../../../test/standalone-locks.js';
import { lockKey, type Lease, type LockEvent, type LockKey } from '../../core/index.js';
import { LockService } from '../../locks/index.js';
import { CurrentLease } from '../methods/filled-parameters.js';
import { Locked } from './locked.js';

const AccountKey: LockKey<'account:<to>'> = lockKey('account:<to>');

interface Order {
  readonly articles: readonly string[];
}

class Bank {
  @Locked(['account:<from>', 'account:<to>'])
  async transfer(from: string, to: string, @CurrentLease() lease?: Lease): Promise<string[]> {
    await this.note(to, lease);
    return this.held();
  }

  @Locked('account:<id>')
  async note(id: string, @CurrentLease() _lease?: Lease): Promise<string> {
    return Promise.resolve(id);
  }

  @Locked(['bank', AccountKey])
  async audit(to: string): Promise<string[]> {
    return Promise.resolve([to, ...this.held()]);
  }

  @Locked(({ articles }: Order) => articles.map((one) => `article:${one}`))
  async reserve(_order: Order): Promise<string[]> {
    return Promise.resolve(this.held());
  }

  @Locked(['account:<from>', 'account:<to>'], { onBusy: 'skip' })
  async transferUnlessBusy(from: string, to: string): Promise<string | undefined> {
    return Promise.resolve(`${from} to ${to}`);
  }

  held(): string[] {
    return locks
      .overview()
      .held.map(({ key }) => key)
      .sort();
  }
}

let locks: LockService;
let events: LockEvent[];

useStandaloneLocks((fixture) => ({ locks } = fixture));
beforeEach(() => void (events = recordEvents(locks)));

describe('@Locked with several keys', () => {
  it('takes all of them, and passes the lease of all on', async () => {
    expect(await new Bank().transfer('2', '1')).toEqual(['account:1', 'account:2']);
    expect(await new Bank().transfer('1', '1')).toEqual(['account:1']);
    expect(events.filter(({ type }) => type === 'acquired').map(({ template }) => template)).toContain(
      'account:<to>',
    );
    expect(locks.busy).toBe(false);
  });

  it('takes lockKey() and plain keys', async () => {
    expect(await new Bank().audit('7')).toEqual(['7', 'account:7', 'bank']);
  });

  it('takes what a function returns: one key for each article of an order', async () => {
    expect(await new Bank().reserve({ articles: ['c', 'a', 'c'] })).toEqual(['article:a', 'article:c']);
    await expect(new Bank().reserve({ articles: [] })).rejects.toMatchObject({ code: 'LOCK_KEY_INVALID' });
  });

  it('skips when one of them is busy, and says which', async () => {
    const other = await locks.acquire('account:2');
    expect(await new Bank().transferUnlessBusy('1', '2')).toBeUndefined();
    expect(events).toContainEqual(
      expect.objectContaining({ type: 'skipped', key: 'account:2', template: 'account:<to>' }),
    );
    await other.release();
    expect(await new Bank().transferUnlessBusy('1', '2')).toBe('1 to 2');
  });

  it('is rejected at boot when a method lists a key twice', () => {
    expect(() => {
      class Twice {
        @Locked('account:<from>')
        @Locked(['account:<from>', 'account:<to>'])
        async transfer(from: string, to: string): Promise<string> {
          return Promise.resolve(from + to);
        }
      }
      return Twice;
    }).toThrow("two @Locked with the key 'account:<from>'");
  });
});
