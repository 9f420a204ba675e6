// Warns once if a stored response sets a cookie, which its replay will lack. Each `IdempotentMethod` has one watch, and
// stored-response.ts starts it before the handler runs.

import type { EventEmitter } from 'node:events';

import { warn } from '../../core/index.js';

interface Response {
  readonly raw?: unknown;
  readonly statusCode: number;
  getHeader(name: string): unknown;
}

export class CookieWatch {
  #isOver = false;

  /**
   * @param reachesResponse whether a parameter can give the handler the response or the session. Other routes are watched
   * only until their first success, so that they pay nothing afterwards
   */
  constructor(
    private readonly label: string,
    private readonly reachesResponse: boolean,
  ) {}

  start(response: Response): void {
    if (this.#isOver) return;
    // Middleware and guards also run for a replay, so the cookies that they have set do not count.
    const before = cookiesOf(response);
    // Session middleware and Fastify's cookie plugin add the header only while the response is sent.
    ((response.raw ?? response) as Partial<EventEmitter>).once?.('finish', () => {
      if (this.#isOver || response.getHeader('idempotency-status') !== 'created') return;
      const hasSetCookie = cookiesOf(response) !== before;
      this.#isOver = hasSetCookie || (!this.reachesResponse && response.statusCode < 400);
      if (hasSetCookie) warn('COOKIE_NOT_REPLAYED', { method: this.label });
    });
  }
}

function cookiesOf(response: Response): string {
  return String(response.getHeader('set-cookie'));
}
