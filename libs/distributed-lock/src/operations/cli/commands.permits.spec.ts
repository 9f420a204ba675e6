import { LockService } from '../../locks/index.js';
import { memoryStore } from '../../stores/memory/index.js';
import { ManualClock } from '../../testing/index.js';
import { parseCliArgs } from './args.js';
import { commands } from './commands.js';
import type { OpenStore } from './open-store.js';

describe('the command line', () => {
  it('lists each holder of a key with permits, and releases the one with the given token', async () => {
    const clock = new ManualClock();
    const store = memoryStore({ clock });
    const [one, other, locks] = ['billing-1', 'billing-2', 'terminal'].map(
      (name) => new LockService({ name, stores: { default: store }, clock }),
    ) as [LockService, LockService, LockService];
    const place = { locks, at: { locks: store }, address: 'default', prefix: '' } as unknown as OpenStore;
    const runCommand = async (...words: string[]): Promise<string | undefined> =>
      (await commands[words[0] ?? '']?.(parseCliArgs(words), place))?.text;
    for (const service of [one, other]) await service.acquire('tenant:7', { permits: 5 });
    await clock.advance(2_200); // holders report only the locks that they have held for more than a second

    expect(await runCommand('ls')).toMatch(
      /^HELD FOR +KEY +HOLDER .*\n\S+ m?s +tenant:7 +billing-1 \(1 of 5 permits\) +renewal not overdue +-\n\S+ m?s +tenant:7 +billing-2 \(1 of 5 permits\) +renewal not overdue +-\n/,
    );
    const shown = await runCommand('show', 'No permit of "tenant:7" was free after 5003 ms');
    expect(shown).toMatch(
      /^2 of 5 permits of "tenant:7" are taken:\nHELD FOR +HOLDER +TOKEN\n.* billing-1 +\d+\n.* billing-2 +\d+\n/,
    );
    const token = /billing-2 +(\d+)/.exec(shown ?? '')?.[1] ?? '';
    const released = await runCommand('release', 'tenant:7', '--token', token, '--reason', 'it hangs');
    expect(released).toMatch(/^A permit of "tenant:7" is free\. billing-2 has lost it/);
    expect(await locks.show('tenant:7')).toMatchObject({ holder: { name: 'billing-1' }, others: [] });
    await Promise.all([one.close(0), other.close(0)]);
  });

  async function inCooldown(mode: object) {
    const clock = new ManualClock();
    const store = memoryStore({ clock });
    const locks = new LockService({ stores: { default: store }, clock });
    const place = { locks, at: { locks: store }, address: 'default', prefix: '' } as unknown as OpenStore;
    const run = async (...words: string[]): Promise<string> =>
      (await commands[words[0]!]!(parseCliArgs(words), place)).text;
    const release = (token: string): Promise<string> =>
      run('release', 'rate', '--token', token, '--reason', 'a test');
    await locks.withLock('rate', { ...mode, minHoldMs: 5_000 }, () => undefined);
    return { locks, run, release };
  }

  it.each([{ permits: 2 }, {}])('offers no release of a cooldown, with %j', async (mode) => {
    const { locks, run, release } = await inCooldown(mode);
    for (const text of [await run('show', 'rate'), await release('0')]) {
      expect(text).toContain('A cooldown cannot be force-released');
      expect(text).not.toMatch(/--token|null/);
    }
    await locks.close(0);
  });

  it('offers to release a held permit beside one in a cooldown', async () => {
    const { locks, run, release } = await inCooldown({ permits: 2 });
    await locks.acquire('rate', { permits: 2 });
    const [, token] = /--token (\d+)/.exec(await run('show', 'rate'))!;
    expect(await release(token!)).toContain('is free');
    await locks.close(0);
  });
});
