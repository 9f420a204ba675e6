import { join } from 'node:path';

import type { Replica } from '../../compatibility/releases.js';
import { freePort } from '../../support/servers/free-port.js';
import type { Commands } from './client-streams-process.js';

export const CLIENT_STREAMS = 'test/nest/transports/client-streams-process.ts';
const ALL = [1, 2, 3, 4, 5];

const HANDLERS = [
  ["with @Locked below Nest's decorator", 'below', ALL],
  ["with @Locked above Nest's decorator", 'above', ALL],
  ['under two locks', 'twoLocks', ALL],
  ["with the lock's context, and with what a guard has attached", 'inContext', ALL],
  ['through a pipe', 'piped', [10, 20, 30, 40, 50]],
  ['from the subscription on', 'afterHeader', [2, 3, 4, 5]],
  ['to a handler that awaits before it returns its stream', 'afterAwait', ALL],
  ['to an async handler', 'awaited', ALL],
  ['to an async method', 'promised', ALL],
  ['to an async generator', 'iterated', ALL],
] as const;

/** These are correct only if Nest buffers the messages until the first subscription, as 12.8 does. */
const LATE_SUBSCRIBERS = [
  ['to an async handler that subscribes late', 'awaitedLate', ALL],
  ['to a late subscriber under a second lock', 'lateInService', ALL],
  ['to a handler whose locked calls have left the stream unread', 'afterService', ALL],
  ['to a handler that reads them before it returns its stream', 'beforeReturn', ALL],
] as const;

export function describeClientStreams(
  start: () => Replica<Commands>,
  { drainsAtSubscription = false } = {},
): void {
  describe('a gRPC client stream', () => {
    let server: Replica<Commands>;
    beforeAll(async () => {
      server = start();
      await server.do('start', join(__dirname, 'imports.proto'), await freePort());
    });
    afterAll(() => server.kill());

    it('shows a @GrpcStreamCall() handler that its client has cancelled during the wait', async () => {
      expect(await server.do('cancelWhileWaiting')).toEqual({ cancelled: true });
    });

    it('frees the lock of an async handler whose client cancels', async () => {
      expect(await server.do('cancelUpload')).toBe('free');
    });

    if (drainsAtSubscription)
      it('does not repeat a message that the handler has read beside a locked call', async () => {
        expect(await server.do('send', 'besideService', 'a late store', 0)).toEqual([2, 3, 4, 5]);
      });

    describe.each(['a late store', 'a busy lock'] as const)('that waits for %s', (delay) => {
      it.each([...HANDLERS, ...(drainsAtSubscription ? LATE_SUBSCRIBERS : [])])(
        'delivers each message once, %s',
        async (_, handler, ids) => {
          expect(await server.do('send', handler, delay, 2)).toEqual(ids);
          expect(await server.do('send', handler, delay, 5)).toEqual(ids);
        },
      );
    });
  });
}
