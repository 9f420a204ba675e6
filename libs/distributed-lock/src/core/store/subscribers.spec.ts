import { Waiters } from './subscribers.js';

describe('a waiter for a key', () => {
  it('may, when woken, wait anew at once, and is not woken again for that', () => {
    const waiters = new Waiters({ hears: () => false });
    let wakes = 0;
    const wait = (): void => {
      const watch = waiters.watch('a', () => {
        if ((wakes += 1) > 5) return;
        watch.stop();
        wait();
      });
    };
    wait();
    waiters.wakeAll();
    expect(wakes).toBe(1);
    waiters.wake('a');
    expect(wakes).toBe(2);
  });

  it('is woken once if the store is already subscribed, since it may have missed an earlier release', async () => {
    const waiters = new Waiters({ hears: (name) => name === 'subscribed' });
    const woken: string[] = [];
    const watches = ['subscribed', 'unsubscribed'].map((name) => waiters.watch(name, () => woken.push(name)));
    waiters.watch('subscribed', () => woken.push('gone')).stop();
    expect(woken).toEqual([]); // not before the caller has its watch
    await Promise.resolve();
    expect(woken).toEqual(['subscribed']);
    expect(watches.map(({ hears }) => hears)).toEqual([true, false]);
  });

  it('has the store begin with the first and end with the last, and leaves nothing behind', () => {
    const calls: string[] = [];
    const waiters = new Waiters({
      hears: () => true,
      begin: (name) => calls.push(`begin ${name}`),
      end: (name) => calls.push(`end ${name}`),
    });
    const wake = (): void => undefined;
    const watches = ['a', 'a', 'b'].map((name) => waiters.watch(name, wake));
    expect(waiters.names).toEqual(['a', 'b']);
    for (const watch of [...watches, ...watches]) watch.stop();
    expect(calls).toEqual(['begin a', 'begin b', 'end a', 'end b']);
    expect([waiters.size, watches.some(({ hears }) => hears)]).toEqual([0, false]);
  });
});
