import { setImmediate as nextIteration } from 'node:timers/promises';

import { ConnectionTurns, type Priority } from './connection-turns.js';
import { NoTimeLeftError } from './transient.js';

/** Queues the statements, and then ends them in the order in which they have started. */
async function play(poolSize: number, priorities: Priority[]) {
  const turns = new ConnectionTurns(poolSize);
  const started: Priority[] = [];
  const ends: (() => void)[] = [];
  for (const priority of priorities)
    void turns.run(
      priority,
      () => Infinity,
      () => {
        started.push(priority);
        return new Promise<void>((end) => ends.push(end));
      },
    );
  const atOnce = [...started];
  for (const end of ends) {
    end();
    await nextIteration();
  }
  return { atOnce, started };
}

describe('ConnectionTurns', () => {
  it('gives the next free connection to a renewal', async () => {
    const { started } = await play(1, ['normal', 'read', 'blocking', 'normal', 'renewal']);
    expect(started).toEqual(['normal', 'renewal', 'read', 'blocking', 'normal']);
  });

  it.each<Priority>(['blocking', 'blocking-renewal', 'read'])(
    'keeps one connection free of %s statements',
    async (kind) => {
      expect((await play(3, [kind, kind, kind, 'normal'])).atOnce).toEqual([kind, kind, 'normal']);
    },
  );

  it('runs the renewal of a locked row before other statements that may block', async () => {
    const { started } = await play(2, ['blocking', 'blocking', 'blocking-renewal']);
    expect(started).toEqual(['blocking', 'blocking-renewal', 'blocking']);
  });

  it('frees the turns of a statement that has timed out in the queue', async () => {
    const turns = new ConnectionTurns(1);
    const read = () =>
      turns.run(
        'read',
        () => 0,
        () => Promise.resolve('row'),
      );
    await expect(turns.run('normal', () => 0, read)).rejects.toThrow(NoTimeLeftError);
    expect(await read()).toBe('row');
  });
});
