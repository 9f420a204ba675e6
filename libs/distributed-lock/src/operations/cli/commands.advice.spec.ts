import { ManualClock } from '../../../test/lock-bench.js';
import { LockService } from '../../locks/index.js';
import { memoryStore } from '../../stores/memory/index.js';
import { parseCliArgs } from './args.js';
import { commands } from './commands.js';
import type { OpenStore } from './open-store.js';

describe('an on-call engineer who is new to this library', () => {
  const clock = new ManualClock();
  const store = memoryStore({ clock });
  const [hanging, other, terminal] = ['billing-1', 'billing-2', 'terminal'].map(
    (name) => new LockService({ name, namespace: 'shop', stores: { default: store }, clock }),
  ) as [LockService, LockService, LockService];
  const open = { locks: terminal, at: { locks: store }, address: 'default', prefix: 'shop:' };
  /** The command as it stands in a text, without the quotes of a shell. */
  const run = async (command: string): Promise<string> => {
    const words = [...command.matchAll(/'([^']*)'|(\S+)/g)].map(([, text, word]) => text ?? word ?? '');
    const args = parseCliArgs(words.slice(2));
    return (await commands[args.command]?.(args, open as unknown as OpenStore))?.text ?? '';
  };
  const commandIn = (text: string): string => /npx nestjs-distributed-lock .*$/m.exec(text)?.[0] ?? '';

  beforeAll(async () => {
    for (let i = 0; i < 3; i += 1) await hanging.withLock(`invoice:${i}`, () => clock.advance(200));
    await hanging.acquire('invoice:42');
    await clock.advance(71_000);
  });

  it('is led from the log to the holder, and from there to the release', async () => {
    const error = await other.acquire('invoice:42', { waitMs: 0 }).catch((cause: unknown) => cause);
    const { help } = error as { help: string };
    expect(help).toMatch(/^Its holder is alive, but its work may hang\./);
    expect(commandIn(help)).toBe('npx nestjs-distributed-lock show invoice:42 --namespace shop');

    const shown = await run(commandIn(help));
    expect(shown).toMatch(
      /It acquired or last renewed the lock .*\nIts work seems to hang: it usually takes 200 ms\.\n/,
    );
    expect(shown).toContain('\nCheck billing-1 first. If it cannot finish, force-release the lock:\n');

    const released = await run(commandIn(shown));
    expect(released).toMatch(
      /^"invoice:42" is free\. .* Its work continues, and can still write\. Stop its process/,
    );
  });

  it('finds the next command in the output of ls', async () => {
    await hanging.acquire('invoice:43');
    await clock.advance(2_000);
    expect((await run('npx nestjs-distributed-lock ls')).split('\n').at(-1)).toMatch(
      /how to free it: npx nestjs-distributed-lock show KEY$/,
    );
  });
});
