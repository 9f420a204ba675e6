import { ManualClock } from '../../../test/lock-bench.js';
import { ReleaseSubscription, type SubscriberConnection } from './release-subscription.js';

describe('a release subscription', () => {
  let clock: ManualClock;
  let connections: SubscriberConnection[];
  let subscription: ReleaseSubscription;
  let wakes: number;

  const watch = (name = 'a') => subscription.watch(name, () => (wakes += 1));
  const areOpen = () => connections.map(({ signal }) => !signal.aborted);

  beforeEach(() => {
    [clock, connections, wakes] = [new ManualClock(), [], 0];
    const listen = (connection: SubscriberConnection) =>
      new Promise<void>((_, reject) => {
        connections.push(connection);
        connection.signal.addEventListener('abort', () => reject(new Error('connection closed')));
      });
    subscription = new ReleaseSubscription({ listen, reconnects: { firstMs: 100, factor: 10 } }, clock);
  });

  it('opens one connection for all keys, and wakes every waiter once it has subscribed', () => {
    expect(areOpen()).toEqual([]);
    const [a, b] = [watch('a'), watch('b')];
    expect([areOpen(), a.hears, wakes]).toEqual([[true], false, 0]);
    connections[0]!.subscribed();
    expect([a.hears, b.hears, wakes]).toEqual([true, true, 2]);
  });

  it('closes the connection 10 s after the last waiter has left, and opens another for the next', async () => {
    watch().stop();
    await clock.advance(9_000);
    const [a, b] = [watch('a'), watch('b')];
    a.stop();
    await clock.advance(60_000);
    b.stop();
    await clock.advance(9_999);
    expect(areOpen()).toEqual([true]);
    await clock.advance(60_000);
    expect(areOpen()).toEqual([false]);
    watch();
    expect(areOpen()).toEqual([false, true]);
  });

  it('reconnects more slowly after each failure, and quickly again after a success', async () => {
    const waiter = watch();
    connections[0]!.end();
    await clock.advance(499);
    expect(connections).toHaveLength(1);
    await clock.advance(501);
    connections[1]!.subscribed();
    connections[1]!.end();
    expect(waiter.hears).toBe(false);
    await clock.advance(100);
    expect(areOpen()).toEqual([false, false, true]);
  });

  it('does not reconnect after close(), and ignores a late report of the closed connection', async () => {
    watch();
    subscription.close();
    await clock.advance(60_000);
    expect(areOpen()).toEqual([false]);
    watch();
    connections[0]!.subscribed();
    expect(wakes).toBe(0);
  });
});
