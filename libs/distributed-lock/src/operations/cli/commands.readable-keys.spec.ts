import { lockKey } from '../../core/index.js';
import { LockService } from '../../locks/index.js';
import { memoryStore } from '../../stores/memory/index.js';
import { ManualClock } from '../../testing/index.js';
import { parseCliArgs } from './args.js';
import { commands } from './commands.js';
import type { OpenStore } from './open-store.js';

describe('unencoded ids on the command line', () => {
  let clock: ManualClock;
  let holder: LockService;
  let place: OpenStore;
  const run = async (...words: string[]) => (await commands[words[0] ?? '']?.(parseCliArgs(words), place))!;

  beforeEach(() => {
    clock = new ManualClock();
    const store = memoryStore({ clock });
    holder = new LockService({ name: 'billing-1', stores: { default: store }, clock });
    const locks = new LockService({ name: 'terminal', stores: { default: store }, clock });
    place = { locks, at: { locks: store }, address: 'default', prefix: '' } as unknown as OpenStore;
  });
  afterEach(() => holder.close(0));

  const ids = ['GTC/2025/0003', 'ada@example.com', 'Faktura č. 5', 'urn:x:7', '100%', "o'neil"];

  it.each(ids)('finds and releases %s, also before its holder has reported it', async (id) => {
    const lease = await holder.acquire(lockKey('invoice:<id>')({ id }));
    const shown = await run('show', `invoice:${id}`);
    expect(shown.text).toContain(`billing-1 has held "invoice:${id}"`);
    expect(shown.data).toMatchObject({ key: lease.key });
    const released = await run('release', `invoice:${id}`, '--token', `${lease.token}`, '--reason', 'stuck');
    expect(released.text).toContain(`"invoice:${id}" is free`);
    expect(released.data).toMatchObject({ key: lease.key, released: true });
  });

  it('finds a reported key of any template', async () => {
    await holder.acquire(lockKey('shop/<shop>/order/<id>')({ shop: 'a b', id: '7/1' }));
    await clock.advance(2_200);
    expect((await run('show', 'shop/a b/order/7/1')).text).toContain('billing-1 has held');
  });

  it('lists by a plain prefix, and keeps stored keys in its data', async () => {
    for (const id of ids) await holder.acquire(lockKey('invoice:<id>')({ id }));
    await clock.advance(2_200);
    const { text, data } = await run('ls', 'invoice:GTC/');
    expect(text).toContain(' invoice:GTC/2025/0003 ');
    expect(data).toMatchObject({ held: [{ key: 'invoice:GTC%2F2025%2F0003' }] });
  });

  it('distinguishes two keys that print the same by their tokens', async () => {
    const literal = await holder.acquire({ key: 'invoice:a/b', template: 'invoice:…' }); // takes no second key
    const rendered = await holder.acquire(lockKey('invoice:<id>')({ id: 'a/b' }));
    expect((await run('show', 'invoice:a/b')).text).toContain('invoice:a%2Fb');
    await run('release', 'invoice:a/b', '--token', `${rendered.token}`, '--reason', 'stuck');
    expect((await holder.show(rendered.key)).holder).toBeNull();
    expect((await holder.show(literal.key)).holder).not.toBeNull();
  });

  it('does not pad other rows to the width of one long key', async () => {
    for (const key of ['short', 'x'.repeat(900)]) await holder.acquire(key);
    await clock.advance(2_200);
    const row = (await run('ls')).text.split('\n').find((line) => line.includes('short'));
    expect(row?.length).toBeLessThan(120);
  });

  it('suggests a command that works for a key that looks like an option', async () => {
    await holder.acquire('--help');
    const { release } = (await run('show', '--', '--help')).data as { release: string };
    const words = release.match(/'[^']*'|\S+/g)!.map((word) => word.replaceAll("'", ''));
    expect((await run(...words.slice(2))).data).toMatchObject({ key: '--help', released: true });
  });
});
