import { AsyncLocalStorage } from 'node:async_hooks';

import { keepContext } from 'nestjs-distributed-lock';

import { openCrossing, starters } from './starters.js';

const request = new AsyncLocalStorage<string>();

/** Whose call chain the job of the guest sees, before and after a wait; then the two callers, when their jobs have ended. */
async function seenBy(crossing: ReturnType<typeof openCrossing>): Promise<unknown> {
  const whose = (): string | undefined => request.getStore();
  const host = request.run('host', () => crossing.host().then(whose));
  const guest = request.run('guest', async () => {
    const job = await crossing.guest(async () => [whose(), await host.then(whose)]);
    return [job, whose()];
  });
  return [await guest, await host];
}

describe('What begins the work of one caller in the call chain of another', () => {
  it.each(starters)('$name', async (starter) => {
    expect(await seenBy(openCrossing(starter))).toEqual([[['host', 'host'], 'guest'], 'host']);
  });

  it.each(starters.filter(({ takesData }) => !takesData))(
    '$name: not with keepContext()',
    async (starter) => {
      expect(await seenBy(openCrossing(starter, keepContext))).toEqual([
        [['guest', 'guest'], 'guest'],
        'host',
      ]);
    },
  );
});
