// The dashboard's HTTP routes: its assets, the event stream, lookup and force-release. `LockDashboardModule` derives
// its controller from this class, and the code in `browser/` calls the routes.

import type { ServerResponse } from 'node:http';

import { Body, Get, Inject, Post, Query, Req, Res } from '@nestjs/common';
import { timer } from 'rxjs';
import { map, takeUntil } from 'rxjs/operators';

import { findHeld, isLockError, LockService, type HeldLock, type LockLocation, warn } from '../core/index.js';
import { DecoratedProviders } from '../nest/index.js';
import { pageAssets } from './assets.js';
import { LockFeed } from './feed.js';
import { DASHBOARD_OPTIONS, type DashboardSettings } from './options.js';
import { readQuery, viewOf, type About } from './view.js';

/** The members that the requests and responses of Express and Fastify have in common. */
interface HttpRequest {
  readonly url: string;
  readonly originalUrl?: string;
  readonly headers: Readonly<Record<string, string | string[] | undefined>>;
}
interface HttpResponse {
  header(name: string, value: string): unknown;
  status(code: number): unknown;
  send(body: string): unknown;
  /** The underlying Node.js response, in Fastify. */
  readonly raw?: ServerResponse;
  hijack?(): void;
}

/** Allows only the dashboard's own files. Lock keys can contain user input, which the browser must never execute. */
const CONTENT_SECURITY_POLICY =
  "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; base-uri 'none'; " +
  "form-action 'none'; frame-ancestors 'self'";
/** The stream ends after this time. The browser then reconnects, so the guards authorize it again. */
const MAX_STREAM_MS = 600_000;

/** The routes write their responses directly, so that the application's interceptors cannot change them. */
export class DashboardRoutes {
  constructor(
    @Inject(LockService) private readonly locks: LockService,
    @Inject(DecoratedProviders) private readonly providers: DecoratedProviders,
    @Inject(LockFeed) private readonly feed: LockFeed,
    @Inject(DASHBOARD_OPTIONS) private readonly options: DashboardSettings,
  ) {}

  @Get()
  page(@Req() request: HttpRequest, @Res() response: HttpResponse): void {
    // A proxy may rewrite the path, so the HTML refers to its assets by relative URLs.
    const [path = ''] = (request.originalUrl ?? request.url).split('?');
    const folder = /[\w.~%-]+$/.exec(path)?.[0];
    response.header('Content-Security-Policy', CONTENT_SECURITY_POLICY);
    send(response, 'text/html', pageAssets.html.replaceAll('{files}', folder ? `${folder}/` : ''));
  }

  @Get('page.js')
  script(@Res() response: HttpResponse): void {
    send(response, 'text/javascript', pageAssets.js);
  }

  @Get('page.css')
  style(@Res() response: HttpResponse): void {
    send(response, 'text/css', pageAssets.css);
  }

  /** Sends the current view once a second, as server-sent events. */
  @Get('live')
  live(@Query() given: Readonly<Record<string, unknown>>, @Res() response: HttpResponse): void {
    const query = readQuery(given);
    response.hijack?.();
    const stream = response.raw ?? (response as unknown as ServerResponse);
    stream.writeHead(200, {
      'Content-Type': 'text/event-stream',
      'Cache-Control': 'no-store, no-transform', // a proxy or middleware that compresses would hold the events back
      'X-Accel-Buffering': 'no',
    });
    const context = this.#viewContext();
    const views = this.feed.snapshots.pipe(
      map((snapshot) => viewOf(snapshot, query, context)),
      takeUntil(timer(MAX_STREAM_MS)),
    );
    const subscription = views.subscribe({
      next: (view) => void (stream.writableNeedDrain || stream.write(`data: ${JSON.stringify(view)}\n\n`)),
      complete: () => stream.end(),
    });
    stream.on('close', () => subscription.unsubscribe());
  }

  /** Looks up one lock in the store, for keys that no process has reported. */
  @Get('lock')
  async lock(@Query('id') id: unknown, @Res() response: HttpResponse): Promise<void> {
    await this.#respond(response, async () => {
      const { key, ...place } = this.#parseLockName(id);
      const [status] = await findHeld(key, (stored) => this.locks.show(stored, place));
      return status;
    });
  }

  @Post('release')
  async release(
    @Req() { headers }: HttpRequest,
    @Body() given: unknown,
    @Res() response: HttpResponse,
  ): Promise<void> {
    const { id, token, reason } = (given ?? {}) as Readonly<Record<string, unknown>>;
    const isSameOrigin = /^(?:same-origin|none)$/.test(String(headers['sec-fetch-site'] ?? 'none'));
    if (!this.options.allowRelease || !isSameOrigin)
      return sendJson(response, 403, { error: 'This page only reads. Nothing was released.' });
    if (typeof token !== 'number' || typeof reason !== 'string' || reason.trim() === '')
      return sendJson(response, 400, { error: 'The token or the reason is missing. Nothing was released.' });
    await this.#respond(response, async () => {
      const { key, ...place } = this.#parseLockName(id);
      const result = await this.locks.forceRelease(key, { ...place, token, reason: reason.trim() });
      if (result.released)
        warn('LOCK_FORCE_RELEASED', { key, holder: String(result.holder?.name), reason: reason.trim() });
      return result;
    });
  }

  async #respond(response: HttpResponse, command: () => Promise<unknown>): Promise<void> {
    try {
      sendJson(response, 200, await command());
    } catch (error) {
      if (!isLockError(error)) throw error;
      sendJson(response, error.statusCode, { error: error.message });
    }
  }

  #viewContext(): About {
    const { locks, options } = this;
    const prefix = locks.qualify('x', null).replace(/(?:~:)?x$/, '');
    const methods = this.providers.knownLocks;
    return {
      namespace: decodeURIComponent(prefix.slice(0, -1)),
      mayRelease: options.allowRelease,
      store: locks.kindOf(options.store),
      nameOf: ({ qualifiedKey }: Pick<HeldLock, 'qualifiedKey'>) => qualifiedKey.slice(prefix.length),
      guardsOf: (lock) => (lock.permits === undefined ? locks.fences.guardedBy(lock) : []),
      methodsOf: ({ template }) =>
        methods.filter((known) => known.template === template).map(({ method }) => method),
    };
  }

  /** Parses a {@link LockRow.name}: `invoice:42`, or `~acme:invoice:42` in an application with tenants. */
  #parseLockName(id: unknown): LockLocation & { readonly key: string } {
    const { store } = this.options;
    const named = this.locks.hasTenants ? /^~([^:]*):(.*)$/s.exec(String(id)) : null;
    const [, tenant = '', key = String(id)] = named ?? [];
    return { key, store, tenant: decodeURIComponent(tenant) || null };
  }
}

function send(response: HttpResponse, type: string, body: string): void {
  response.header('Content-Type', `${type}; charset=utf-8`);
  response.header('Cache-Control', 'no-cache'); // the browser revalidates on each use
  response.send(body);
}

function sendJson(response: HttpResponse, status: number, body: unknown): void {
  response.status(status);
  send(response, 'application/json', JSON.stringify(body));
}
