// The dashboard's HTTP routes: its assets, the event stream, lookups, and the operator's actions. `LockDashboardModule` derives
// its controller from this class, and the code in `browser/` calls the routes.

import type { ServerResponse } from 'node:http';

import { Body, Get, Inject, Post, Query, Req, Res } from '@nestjs/common';
import { timer } from 'rxjs';
import { map, takeUntil } from 'rxjs/operators';

import {
  findHeld,
  hasCode,
  isLockError,
  LockConfigInvalidError,
  readableKey,
  type HeldLock,
  type LockLocation,
  warn,
} from '../../core/index.js';
import { LeaderElection } from '../../jobs/scheduling/index.js';
import { LockService } from '../../locks/index.js';
import {
  CALL_ACTIONS,
  type CallAddress,
  type CallInspector,
  type CallView,
} from '../../idempotency/index.js';
import { DecoratedProviders } from '../../module/index.js';
import { idempotencyOf } from '../../nest/index.js';
import { pageAssets } from './assets.js';
import { CALLS_PER_PAGE } from './call-watch.js';
import { LockFeed } from './feed.js';
import { JobActions } from './job-actions.js';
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
const NO_REPEAT = 'This dashboard does not allow that. Nothing ran.';
const NO_JOB_CONTROL =
  'Only a dashboard with allowJobControl may pause, resume or run a job. Nothing was changed.';

/** The routes write their responses directly, so that the application's interceptors cannot change them. */
export class DashboardRoutes {
  constructor(
    @Inject(LockService) private readonly locks: LockService,
    @Inject(DecoratedProviders) private readonly providers: DecoratedProviders,
    @Inject(LeaderElection) private readonly elections: LeaderElection,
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

  /** Streams the dashboard's data for the requested search and filters, as one server-sent event per second. The browser sets `changed` after an action, which another replica may have served. */
  @Get('live')
  live(@Query() given: Readonly<Record<string, unknown>>, @Res() response: HttpResponse): void {
    const query = { ...readQuery(given), refreshes: given['changed'] ? this.feed.refresh() : 0 };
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
    if (!this.#mayChange(headers))
      return sendJson(response, 403, { error: 'This dashboard does not allow that. Nothing was released.' });
    if (typeof token !== 'number' || typeof reason !== 'string' || reason.trim() === '')
      return sendJson(response, 400, { error: 'The token or the reason is missing. Nothing was released.' });
    await this.#respond(response, async () => {
      const { key, ...place } = this.#parseLockName(id);
      const result = await this.locks.forceRelease(key, { ...place, token, reason: reason.trim() });
      if (result.released)
        warn('LOCK_FORCE_RELEASED', {
          key: readableKey(key),
          holder: String(result.holder?.name),
          reason: reason.trim(),
        });
      return result;
    });
  }

  /**
   * Returns the idempotent calls that match the parameter `find`, or else the page of unfinished calls at the cursor
   * `after`. The `live` stream already includes the first page.
   */
  @Get('calls')
  async calls(
    @Query() given: Readonly<Record<string, unknown>>,
    @Res() response: HttpResponse,
  ): Promise<void> {
    const find = textOf(given['find']);
    await this.#respondOnCalls(response, async (inspector) => {
      const page = find
        ? await this.#search(inspector, find)
        : await inspector.page(textOf(given['after']) ?? '', CALLS_PER_PAGE, true);
      return { ...page, calls: page.calls.map((call) => this.feed.calls?.withRetries(call)) };
    });
  }

  /** Looks up idempotent calls by their idempotency key or record id. */
  @Get('call')
  async call(
    @Query() given: Readonly<Record<string, unknown>>,
    @Res() response: HttpResponse,
  ): Promise<void> {
    await this.#respondOnCalls(response, async (inspector) =>
      (await inspector.find(this.#addressOf(given))).map((call) => this.feed.calls?.withRetries(call)),
    );
  }

  /** Lists the stopped calls that have a text, with the revision that lets `settle` forget them. */
  @Get('selection')
  async selection(@Query('text') text: unknown, @Res() response: HttpResponse): Promise<void> {
    await this.#respondOnCalls(response, ({ selection }) => selection.select({ text: textOf(text) ?? '' }));
  }

  /** The change of a selection shares this path, so that a guard that forbids one change forbids it too. */
  @Post('settle')
  async settle(
    @Req() { headers }: HttpRequest,
    @Body() given: unknown,
    @Res() response: HttpResponse,
  ): Promise<void> {
    if (!this.#mayChange(headers))
      return sendJson(response, 403, { error: 'This dashboard does not allow that. Nothing was changed.' });
    const body = (given ?? {}) as Readonly<Record<string, unknown>>;
    const [step, result, revision, reason = ''] = ['step', 'result', 'revision', 'reason'].map((name) =>
      textOf(body[name]),
    );
    const action = CALL_ACTIONS.find((known) => known === body['action']);
    if (!action || !revision)
      return sendJson(response, 400, {
        error: 'The action or the revision is missing. Nothing was changed.',
      });
    const text = textOf(body['text']);
    if (text !== undefined && action === 'forget')
      return this.#respondOnCalls(response, ({ selection }) =>
        selection.forget({ text }, { revision, reason }),
      );
    await this.#respondOnCalls(response, (inspector) =>
      inspector.change(this.#addressOf(body), {
        action,
        step,
        result,
        revision,
        reason,
        confirmed: body['confirmed'] === true,
      }),
    );
  }

  /** The actions on a whole job share this path, so that a guard that forbids a repeat forbids them too. */
  @Post('repeat')
  async repeat(
    @Req() { headers }: HttpRequest,
    @Body() given: unknown,
    @Res() response: HttpResponse,
  ): Promise<void> {
    const body = (given ?? {}) as Readonly<Record<string, unknown>>;
    const isControl = body['action'] !== undefined;
    if (!this.#mayChange(headers, isControl ? 'allowJobControl' : 'allowRelease'))
      return sendJson(response, 403, { error: isControl ? NO_JOB_CONTROL : NO_REPEAT });
    const actions = this.#jobActions;
    sendJson(response, ...(await (isControl ? actions.control(body) : actions.repeat(body))));
  }

  @Get('missed-ticks')
  async missedTicks(
    @Query() given: Readonly<Record<string, unknown>>,
    @Res() response: HttpResponse,
  ): Promise<void> {
    sendJson(response, ...(await this.#jobActions.missedTicks(given)));
  }

  @Post('repeat/handled')
  async markHandled(
    @Req() { headers }: HttpRequest,
    @Body() given: unknown,
    @Res() response: HttpResponse,
  ): Promise<void> {
    if (!this.#mayChange(headers)) return sendJson(response, 403, { error: NO_REPEAT });
    const body = (given ?? {}) as Readonly<Record<string, unknown>>;
    sendJson(response, ...(await this.#jobActions.markHandled(body)));
  }

  /** An operator knows an invoice's id, and not the key of its payment. So the text is also tried in each key template. */
  async #search(inspector: CallInspector, text: string): ReturnType<CallInspector['search']> {
    const keys = this.providers.businessKeysWith(text);
    const [found, ...byKey] = await Promise.all([
      inspector.search(text, CALLS_PER_PAGE),
      ...keys.map((key) => inspector.findExactly({ key }).catch(noneIfKeyIsInvalid)),
    ]);
    const others = byKey.flat().filter(({ id }) => !found.calls.some((call) => call.id === id));
    return { ...found, calls: [...found.calls, ...others] };
  }

  get #jobActions(): JobActions {
    return new JobActions(this.feed.scheduledJobs, this.locks.clock);
  }

  #mayChange(
    headers: HttpRequest['headers'],
    option: 'allowRelease' | 'allowJobControl' = 'allowRelease',
  ): boolean {
    return this.options[option] && /^(?:same-origin|none)$/.test(String(headers['sec-fetch-site'] ?? 'none'));
  }

  #addressOf(given: Readonly<Record<string, unknown>>): CallAddress {
    const [key = '', operation, caller, tenant] = ['key', 'operation', 'caller', 'tenant'].map((name) =>
      textOf(given[name]),
    );
    return { key, operation, caller, tenant, keyOfId: this.feed.calls?.keyOf(key) };
  }

  /**
   * Runs an operator's `command` on idempotent calls, and sends its result as the response. An invalid option or key
   * gets a 400, because it is the operator's input.
   */
  #respondOnCalls(
    response: HttpResponse,
    command: (inspector: CallInspector) => Promise<unknown>,
  ): Promise<void> {
    const run = (): Promise<unknown> => {
      const service = idempotencyOf(this.locks)?.service;
      if (!service) throw new LockConfigInvalidError('This application has no idempotency store.');
      return command(service.inspector);
    };
    return this.#respond(response, run, 400);
  }

  async #respond(
    response: HttpResponse,
    command: () => Promise<unknown>,
    statusIfInvalid?: number,
  ): Promise<void> {
    try {
      sendJson(response, 200, await command());
    } catch (error) {
      if (!isLockError(error)) throw error;
      const status = hasCode(error, 'LOCK_CONFIG_INVALID', 'LOCK_KEY_INVALID') ? statusIfInvalid : undefined;
      sendJson(response, status ?? error.statusCode, { error: error.message });
    }
  }

  #viewContext(): About {
    const { locks, options } = this;
    const prefix = locks.qualify('x', null).replace(/(?:~:)?x$/, '');
    const methods = this.providers.knownLocks;
    return {
      namespace: decodeURIComponent(prefix.slice(0, -1)),
      flags: locks.runtime.inspector.flagsOf(options.store),
      mayRelease: options.allowRelease,
      mayControlJobs: options.allowJobControl,
      hasTenants: locks.hasTenants,
      store: locks.runtime.storeNamed(options.store).kind,
      nameOf: ({ qualifiedKey }: Pick<HeldLock, 'qualifiedKey'>) => qualifiedKey.slice(prefix.length),
      guardsOf: (lock) => (lock.permits === undefined ? locks.fences.guardedBy(lock) : []),
      isRole: (key) => this.elections.roles.some(({ role }) => role === key),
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

function noneIfKeyIsInvalid(error: unknown): CallView[] {
  if (hasCode(error, 'LOCK_KEY_INVALID')) return [];
  throw error;
}

/** Returns a request parameter if it is a non-empty string, and undefined otherwise. */
function textOf(value: unknown): string | undefined {
  return typeof value === 'string' && value !== '' ? value : undefined;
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
