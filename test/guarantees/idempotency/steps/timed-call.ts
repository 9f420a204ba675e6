import type { Attempt } from 'nestjs-distributed-lock';

import { oneCall } from './one-call.js';

/** Like `oneCall()`, but it advances the manual clock while an attempt waits. */
export function timedCall(...options: Parameters<typeof oneCall>) {
  const call = oneCall(...options);
  const { clock } = call;
  return {
    ...call,
    async run(work: (attempt: Attempt) => Promise<unknown>) {
      const ended: string[] = [];
      void call.run(work).then((outcome) => ended.push(outcome));
      await clock.advance(0);
      while (ended.length === 0) await clock.advance(100);
      return ended[0];
    },
    sleep: (ms: number) => new Promise<void>((resolve) => clock.schedule(ms, resolve)),
  };
}
