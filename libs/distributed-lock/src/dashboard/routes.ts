import type { ServerResponse } from 'node:http';

import { Body, Get, Inject, Logger, Post, Query, Req, Res } from '@nestjs/common';
import { timer } from 'rxjs';
import { map, takeUntil } from 'rxjs/operators';

import {
  findHeld,
  printable,
  isLockError,
  LockService,
  type HeldLock,
  type LockLocation,
} from '../core/index.js';
import { DecoratedProviders } from '../nest/index.js';
import { pageAssets } from './assets.js';
import { LockFeed } from './feed.js';
import { PAGE_OPTIONS, type LockDashboardOptions } from './options.js';
import { readQuery, viewOf, type About } from './view.js';

/** What requests and responses of Express and Fastify have in common. */
interface PageRequest {
  readonly url: string;
  readonly originalUrl?: string;
  readonly headers: Readonly<Record<string, string | string[] | undefined>>;
}
interface PageResponse {
  header(name: string, value: string): unknown;
  status(code: number): unknown;
  send(body: string): unknown;
  /** Fastify keeps the real one here. */
  readonly raw?: ServerResponse;
  hijack?(): void;
}

/** Nothing but the files of the page itself. Keys come from requests, so the page must not run what stands in them. */
const POLICY =
  "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; base-uri 'none'; " +
  "form-action 'none'; frame-ancestors 'self'";
/** Then the browser connects again, and the guards look again at who it is. */
const LONGEST_STREAM_MS = 600_000;

const logger = new Logger('LockPage');

/** The page, its files, and what its script asks for. Answers are sent by hand, past interceptors that would change them. */
export class PageRoutes {
  constructor(
    @Inject(LockService) private readonly locks: LockService,
    @Inject(DecoratedProviders) private readonly providers: DecoratedProviders,
    @Inject(LockFeed) private readonly feed: LockFeed,
    @Inject(PAGE_OPTIONS) private readonly options: LockDashboardOptions,
  ) {}

  @Get()
  page(@Req() request: PageRequest, @Res() response: PageResponse): void {
    // The page may be behind a proxy that changes its path. So its files are found relative to it.
    const [path = ''] = (request.originalUrl ?? request.url).split('?');
    const folder = /[\w.~%-]+$/.exec(path)?.[0];
    response.header('Content-Security-Policy', POLICY);
    send(response, 'text/html', pageAssets.html.replaceAll('{files}', folder ? `${folder}/` : ''));
  }

  @Get('page.js')
  script(@Res() response: PageResponse): void {
    send(response, 'text/javascript', pageAssets.js);
  }

  @Get('page.css')
  style(@Res() response: PageResponse): void {
    send(response, 'text/css', pageAssets.css);
  }

  /** Server-sent events: what the page shows, once a second. */
  @Get('live')
  live(@Query() given: Readonly<Record<string, unknown>>, @Res() response: PageResponse): void {
    const query = readQuery(given);
    response.hijack?.();
    const stream = response.raw ?? (response as unknown as ServerResponse);
    stream.writeHead(200, {
      'Content-Type': 'text/event-stream',
      'Cache-Control': 'no-store, no-transform', // a proxy or middleware that compresses would hold the events back
      'X-Accel-Buffering': 'no',
    });
    const about = this.#about();
    const views = this.feed.snapshots.pipe(
      map((snapshot) => viewOf(snapshot, query, about)),
      takeUntil(timer(LONGEST_STREAM_MS)),
    );
    const watching = views.subscribe({
      next: (view) => void (stream.writableNeedDrain || stream.write(`data: ${JSON.stringify(view)}\n\n`)),
      complete: () => stream.end(),
    });
    stream.on('close', () => watching.unsubscribe());
  }

  /** Asks the store about one lock. For keys that no process has told of. */
  @Get('lock')
  async lock(@Query('id') id: unknown, @Res() response: PageResponse): Promise<void> {
    await this.#answer(response, async () => {
      const { key, ...place } = this.#placeOf(id);
      const [status] = await findHeld(key, (stored) => this.locks.show(stored, place));
      return status;
    });
  }

  @Post('release')
  async release(
    @Req() { headers }: PageRequest,
    @Body() given: unknown,
    @Res() response: PageResponse,
  ): Promise<void> {
    const { id, token, reason } = (given ?? {}) as Readonly<Record<string, unknown>>;
    const isFromHere = /^(?:same-origin|none)$/.test(String(headers['sec-fetch-site'] ?? 'none'));
    if (!this.options.allowRelease || !isFromHere)
      return sendJson(response, 403, { error: 'This page only reads. Nothing was released.' });
    if (typeof token !== 'number' || typeof reason !== 'string' || reason.trim() === '')
      return sendJson(response, 400, { error: 'The token or the reason is missing. Nothing was released.' });
    await this.#answer(response, async () => {
      const { key, ...place } = this.#placeOf(id);
      const answer = await this.locks.forceRelease(key, { ...place, token, reason: reason.trim() });
      if (answer.released)
        logger.warn(printable(`"${key}" was force-released from ${answer.holder?.name}: ${reason.trim()}`));
      return answer;
    });
  }

  async #answer(response: PageResponse, question: () => Promise<unknown>): Promise<void> {
    try {
      sendJson(response, 200, await question());
    } catch (error) {
      if (!isLockError(error)) throw error;
      sendJson(response, error.statusCode, { error: error.message });
    }
  }

  #about(): About {
    const { locks, options } = this;
    const prefix = locks.qualify('x', null).replace(/(?:~:)?x$/, '');
    const methods = this.providers.knownLocks;
    return {
      namespace: decodeURIComponent(prefix.slice(0, -1)),
      mayRelease: options.allowRelease ?? false,
      store: locks.kindOf(options.store),
      nameOf: ({ qualifiedKey }: Pick<HeldLock, 'qualifiedKey'>) => qualifiedKey.slice(prefix.length),
      guardsOf: (lock) => (lock.permits === undefined ? locks.fences.guardedBy(lock) : []),
      methodsOf: ({ template }) =>
        methods.filter((known) => known.template === template).map(({ method }) => method),
    };
  }

  /** See {@link LockRow.name}: `invoice:42`, or `~acme:invoice:42` in an application with tenants. */
  #placeOf(id: unknown): LockLocation & { readonly key: string } {
    const { store } = this.options;
    const named = this.locks.hasTenants ? /^~([^:]*):(.*)$/s.exec(String(id)) : null;
    const [, tenant = '', key = String(id)] = named ?? [];
    return { key, store, tenant: decodeURIComponent(tenant) || null };
  }
}

function send(response: PageResponse, type: string, body: string): void {
  response.header('Content-Type', `${type}; charset=utf-8`);
  response.header('Cache-Control', 'no-cache'); // the browser asks whether there is a newer one
  response.send(body);
}

function sendJson(response: PageResponse, status: number, body: unknown): void {
  response.status(status);
  send(response, 'application/json', JSON.stringify(body));
}
