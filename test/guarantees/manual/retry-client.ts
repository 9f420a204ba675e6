// Loads the loop of docs/idempotency/clients.md, with a clock that only its own waits advance.
import { codeBelow, runCode } from './section-code.js';

export const PAGE = 'docs/idempotency/clients.md';

interface RetryClient {
  classify(response: Response, body: unknown): string;
  postWithRetries(
    url: string,
    key: string,
    data: object,
    options?: { isNewKey?: boolean; headers?: object },
  ): Promise<{ outcome: string; status?: number; body?: unknown }>;
}

export const START = new Date('2030-01-01T00:00:00Z');

/** @param onWait runs in place of each wait between two requests */
export function retryClient(onWait: (waitMs: number) => unknown = () => undefined): RetryClient {
  const client = {} as RetryClient;
  let nowMs = +START;
  const code = codeBelow(PAGE, 'A retry loop').replace(/^export /gm, '');
  runCode(`${code}\nObject.assign(client, { classify, postWithRetries });`, {
    client,
    fetch,
    Request,
    Math,
    Date: { now: () => nowMs, parse: Date.parse },
    setTimeout: (resolve: (waited: unknown) => void, waitMs: number) => {
      nowMs += waitMs;
      resolve(onWait(waitMs));
    },
  });
  return client;
}
