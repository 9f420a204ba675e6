import { ReleaseWatch } from './release-watch.js';

interface Change {
  readonly index: number;
  readonly free: boolean;
}

/** The server's responses to successive queries. After the last one, a query blocks forever. */
class Script {
  readonly queriedIndexes: number[] = [];
  readonly ended: AbortSignal[] = [];

  constructor(private readonly responses: (Change | Error)[]) {}

  async readChange(_: string, { index }: { readonly index: number }, signal: AbortSignal): Promise<Change> {
    this.queriedIndexes.push(index);
    this.ended.push(signal);
    const response = this.responses.shift();
    if (response instanceof Error) throw response;
    return response ?? new Promise((_resolve, reject) => signal.addEventListener('abort', reject));
  }
}

describe('the release watch of Consul', () => {
  let watch: ReleaseWatch;
  afterEach(() => watch.close());

  function listen(name = 'a'): { woken: number; stop(): void; isSubscribed(): boolean } {
    const seen = { woken: 0, stop: () => keyWatch.stop(), isSubscribed: () => keyWatch.hears };
    const keyWatch = watch.watch(name, () => (seen.woken += 1));
    return seen;
  }

  it('continues from the last index, and restarts from 0 if the index has decreased', async () => {
    const script = new Script([
      { index: 10, free: false },
      { index: 12, free: true },
      { index: 5, free: false },
      { index: 5, free: false },
      { index: 6, free: false },
    ]);
    watch = new ReleaseWatch(script, 2);
    const seen = listen();
    await until(() => script.queriedIndexes.length === 6);
    expect(script.queriedIndexes).toEqual([0, 10, 12, 0, 5, 6]);
    expect(seen.woken).toBe(2); // when it subscribed, and when the key was free
    expect(seen.isSubscribed()).toBe(true);
  });

  it('is unsubscribed from a failed query until the next response, and then wakes its waiters', async () => {
    const script = new Script([{ index: 10, free: false }, new Error('reset'), new Error('refused')]);
    watch = new ReleaseWatch(script, 2);
    const seen = listen();
    await until(() => script.queriedIndexes.length === 4);
    expect(script.queriedIndexes).toEqual([0, 10, 0, 0]);
    expect(seen.isSubscribed()).toBe(false);
    expect(seen.woken).toBe(1);
  });

  it('shares one query among the waiters of a key, and ends it when the last one stops', async () => {
    const script = new Script([{ index: 10, free: false }]);
    watch = new ReleaseWatch(script, 2);
    const one = listen();
    await until(() => one.isSubscribed());
    const two = listen();
    await until(() => two.woken === 1); // earlier changes are not reported
    expect(script.queriedIndexes).toEqual([0, 10]);
    one.stop();
    expect(script.ended.at(-1)?.aborted).toBe(false);
    two.stop();
    two.stop();
    expect(script.ended.at(-1)?.aborted).toBe(true);
    expect(two.isSubscribed()).toBe(false);
  });

  it('leaves keys beyond the query limit unsubscribed until another query has ended', async () => {
    const script = new Script([
      { index: 1, free: false },
      { index: 1, free: false },
    ]);
    watch = new ReleaseWatch(script, 2);
    const [first, second, third] = ['a', 'b', 'c'].map((name) => listen(name));
    await until(() => first?.isSubscribed() === true && second?.isSubscribed() === true);
    expect(script.queriedIndexes).toHaveLength(4);
    expect(third?.isSubscribed()).toBe(false);
    first?.stop();
    await until(() => script.queriedIndexes.length === 5);
  });

  it('sends no query and sets no timer after it is closed', async () => {
    const script = new Script([]);
    watch = new ReleaseWatch(script, 2);
    watch.close();
    const seen = listen();
    await new Promise((resolve) => setImmediate(resolve));
    expect(script.queriedIndexes).toEqual([]);
    expect(seen.isSubscribed()).toBe(false);
  });
});

async function until(condition: () => boolean): Promise<void> {
  const startedAtMs = performance.now();
  while (!condition() && performance.now() - startedAtMs < 30_000)
    await new Promise((resolve) => setTimeout(resolve, 5));
  expect(condition()).toBe(true);
}
