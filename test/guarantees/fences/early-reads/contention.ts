// Runs the parts of a race between a program and a second writer, each in an async context of its own.
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';

import { elsewhere } from '../../../support/owners.js';

/**
 * Runs `work` in a separate async context, so that the stale-read tracking does not mix its reads with the caller's.
 */
export const apart = <T>(work: () => Promise<T>) =>
  new Promise<T>((done) => elsewhere(() => setImmediate(() => done(Promise.resolve().then(work)))));

/** Runs `work` as the handler of a real HTTP request. */
export async function inRequest<T>(work: () => Promise<T>): Promise<T> {
  let result!: Promise<T>;
  const server = createServer((_, response) => {
    const end = () => response.setHeader('connection', 'close').end();
    (result = work()).then(end, end);
  }).listen(0, '127.0.0.1');
  await once(server, 'listening');
  await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}`).finally(() => server.close());
  return result;
}

/** Awaits the write. Returns `written`, or the code of its error. */
export const outcomeOf = (write: Promise<unknown>): Promise<string> =>
  write.then(
    () => 'written',
    (error) => error.code ?? String(error),
  );
