import type { Server } from 'node:http';

import {
  Injectable,
  Logger,
  Module,
  VersioningType,
  type CallHandler,
  type CanActivate,
  type ExecutionContext,
  type INestApplication,
  type NestInterceptor,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { FastifyAdapter } from '@nestjs/platform-fastify';
import { DocumentBuilder, SwaggerModule } from '@nestjs/swagger';
import { map } from 'rxjs';

import {
  DistributedLockModule,
  IdempotencyService,
  LockConfigInvalidError,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
  type IdempotencyStore,
  type LockStore,
  type UnfinishedCall,
} from 'nestjs-distributed-lock';
import { LockDashboardModule, type LockDashboardOptions } from 'nestjs-distributed-lock/dashboard';

import { eventually } from '../../support/eventually.js';
import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';

/** What the guard needs, from a module of its own. */
@Injectable()
class Admins {
  readonly password = 'secret';
}
@Module({ providers: [Admins], exports: [Admins] })
class AdminModule {}

@Injectable()
class AdminGuard implements CanActivate {
  constructor(private readonly admins: Admins) {}

  canActivate(context: ExecutionContext): boolean {
    return context.switchToHttp().getRequest().headers.authorization === this.admins.password;
  }
}

/** As many applications have it. It must not change the files of the page. */
class Wrapped implements NestInterceptor {
  intercept(_context: ExecutionContext, next: CallHandler) {
    return next.handle().pipe(map((data: unknown) => ({ data })));
  }
}

const open: { close(): Promise<unknown> }[] = [];
afterEach(async () => {
  for (const one of open.splice(0).reverse()) await one.close();
  jest.restoreAllMocks();
});

async function serve(
  options: LockDashboardOptions = {},
  { store = memoryStore(), records, adapter, prepare }: Serving = {},
): Promise<{ app: INestApplication; url: string; locks: LockService }> {
  @Module({
    imports: [
      DistributedLockModule.forRoot({
        store,
        name: 'office',
        shutdownGraceMs: 0,
        ...(records && { namespace: 'shop', idempotency: { store: records } }),
      }),
      LockDashboardModule.forRoot({ guards: [{ canActivate: () => true }], ...options }),
    ],
  })
  class Office {}
  const app = adapter
    ? await NestFactory.create(Office, adapter, { logger: false })
    : await NestFactory.create(Office, { logger: false });
  open.push(app);
  prepare?.(app);
  await app.listen(0, '127.0.0.1');
  return { app, url: await app.getUrl(), locks: app.get(LockService) };
}
interface Serving {
  readonly store?: LockStore | 'memory:';
  readonly records?: IdempotencyStore;
  readonly adapter?: FastifyAdapter;
  readonly prepare?: (app: INestApplication) => void;
}

/** An open page: what it was sent. */
function watch(url: string) {
  const gone = new AbortController();
  open.push({ close: async () => gone.abort() });
  const views: Record<string, unknown>[] = [];
  const ended = fetch(url, { signal: gone.signal }).then(async ({ body }) => {
    let text = '';
    for await (const chunk of body ?? []) {
      text += Buffer.from(chunk).toString();
      const events = text.split('\n\n');
      text = events.pop() ?? '';
      views.push(...events.map((event) => JSON.parse(event.replace('data: ', ''))));
    }
  });
  ended.catch(() => undefined);
  return { views, ended, leave: () => gone.abort() };
}

describe('LockDashboardModule', () => {
  it.each([
    ['Express', ['', '/'], () => undefined],
    ['Fastify', [''], () => new FastifyAdapter()],
  ])(
    'serves page, files and live events under prefix, versions and interceptors, on %s',
    async (_, ends, make) => {
      const prepare = (app: INestApplication): void => {
        app.setGlobalPrefix('api');
        app.enableVersioning({ type: VersioningType.URI, defaultVersion: '1' });
        app.useGlobalInterceptors(new Wrapped());
        const document = SwaggerModule.createDocument(app, new DocumentBuilder().build());
        expect(document.paths).toEqual({});
      };
      const { url, locks } = await serve({ path: 'admin/locks' }, { adapter: make(), prepare });
      await locks.acquire('invoice:42');
      for (const address of ends.map((end) => `${url}/api/admin/locks${end}`)) {
        const page = await fetch(address);
        expect(page.headers.get('content-type')).toBe('text/html; charset=utf-8');
        const files = [...(await page.text()).matchAll(/(?:src|href)="([^"]*page\.\w+)"/g)].map(
          ([, file]) => file,
        );
        const types = files.map(async (file = '') => {
          const response = await fetch(new URL(file, address));
          expect((await response.text()).length).toBeGreaterThan(1_000);
          return [response.status, response.headers.get('content-type')];
        });
        expect(await Promise.all(types)).toEqual([
          [200, 'text/css; charset=utf-8'],
          [200, 'text/javascript; charset=utf-8'],
        ]);
      }
      const { views } = watch(`${url}/api/admin/locks/live?open=invoice:42`);
      const shown = { id: 'invoice:42', holder: { name: 'office' }, waiting: 0 };
      await eventually(() =>
        expect(views.at(-1)).toMatchObject({ store: 'memory', rows: [shown], open: shown }),
      );
      const lookup = await fetch(`${url}/api/admin/locks/lock?id=invoice:7`);
      expect(await lookup.json()).toMatchObject({ key: 'invoice:7', holder: null });
    },
  );

  it('lets no unauthorized request past the guard, which has what it needs from other modules', async () => {
    const { url } = await serve({ guards: [AdminGuard], imports: [AdminModule], allowRelease: true });
    const statusOf = async (path: string, headers = {}): Promise<number> => {
      const method = path === '/release' ? 'POST' : 'GET';
      const response = await fetch(`${url}/locks${path}`, { headers, method });
      await response.text();
      return response.status;
    };
    for (const path of ['', '/page.js', '/page.css', '/live', '/lock?id=invoice:42', '/release'])
      expect([path, await statusOf(path)]).toEqual([path, 403]);
    expect(await statusOf('', { authorization: 'secret' })).toBe(200);
  });

  it('does not start without a guard, and says what to write', () => {
    expect(() => LockDashboardModule.forRoot({ path: 'locks' })).toThrow(
      /any client could see .* Add a guard: LockDashboardModule\.forRoot\(\{ guards: \[AdminGuard\] \}\)/,
    );
    expect(() => LockDashboardModule.forRoot({ guards: [AdminGuard] })).not.toThrow();
  });

  it('takes a lock away only if that is allowed, and only for its own page', async () => {
    const warn = jest.spyOn(Logger.prototype, 'warn').mockImplementation();
    const reading = await serve();
    const acting = await serve({ allowRelease: true });
    const release = async ({ url, locks }: typeof reading, headers = {}, more = {}) => {
      const { token } = await locks.acquire('invoice:42');
      const body = JSON.stringify({ id: 'invoice:42', token, reason: 'it hangs', ...more });
      const type = { 'content-type': 'application/json' };
      const response = await fetch(`${url}/locks/release`, {
        method: 'POST',
        headers: { ...type, ...headers },
        body,
      });
      const { holder } = await locks.show('invoice:42');
      if (holder?.token)
        await locks.forceRelease('invoice:42', { token: holder.token, reason: 'the next case' });
      return [response.status, await response.json(), holder === null];
    };
    expect(await release(reading)).toEqual([
      403,
      { error: 'This dashboard does not allow that. Nothing was released.' },
      false,
    ]);
    expect(await release(await serve({ allowRelease: 'false' as never }))).toMatchObject([403, {}, false]);
    expect(await release(acting, { 'sec-fetch-site': 'cross-site' })).toMatchObject([403, {}, false]);
    expect(await release(acting, {}, { reason: ' ' })).toMatchObject([400, {}, false]);
    expect(await release(acting, {}, { token: 1 })).toMatchObject([200, { released: false }, false]);
    expect(await release(acting)).toMatchObject([200, { released: true }, true]);
    expect(warningsIn(warn, 'LOCK_FORCE_RELEASED')).toEqual([
      expect.stringMatching(/"invoice:42".*office: it hangs/),
    ]);
  });

  it('shows the locks of this process, and warns, if the table for the reports of replicas is missing', async () => {
    const warn = jest.spyOn(Logger.prototype, 'warn').mockImplementation();
    const store = memoryStore();
    jest
      .spyOn(store.board!, 'read')
      .mockRejectedValue(new LockConfigInvalidError('There is no table "lock_process".'));
    const { url, locks } = await serve({}, { store });
    await locks.acquire('invoice:42');
    const { views } = watch(`${url}/locks/live`);
    await eventually(() => expect(views.at(-1)).toMatchObject({ rows: [{ id: 'invoice:42' }] }));
    expect(warningsIn(warn, 'DASHBOARD_LOCAL_ONLY')).toEqual([expect.stringContaining('lock_process')]);
  });

  it('polls the store once a second for all open dashboards together, and never while none is open', async () => {
    const polls: number[] = [];
    const store = memoryStore();
    const spied = new Proxy(store, {
      get: (target, name, receiver) => {
        const value: unknown = Reflect.get(target, name, receiver === spied ? target : receiver);
        if (name === 'board')
          return {
            post: store.board?.post.bind(store.board),
            read: (timeoutMs: number) => (polls.push(performance.now()), store.board?.read(timeoutMs)),
          };
        return typeof value === 'function' ? value.bind(target) : value;
      },
    });
    const { app, url } = await serve({}, { store: spied });
    let closed = 0;
    (app.getHttpServer() as Server).on('request', (_, response) => response.on('close', () => (closed += 1)));
    expect(polls).toEqual([]);
    const pages = [1, 2, 3].map(() => watch(`${url}/locks/live`));
    await eventually(() => expect(Math.min(...pages.map(({ views }) => views.length))).toBeGreaterThan(2));
    pages[0]?.leave();
    const searching = watch(`${url}/locks/live?find=invoice`); // as when a user types
    await eventually(() => expect(searching.views.length).toBeGreaterThan(1));
    for (const page of [...pages, searching]) page.leave();
    const gaps = polls.slice(1).map((at, i) => at - (polls[i] ?? 0));
    expect(Math.min(...gaps)).toBeGreaterThan(900);
    await eventually(() => expect(closed).toBe(4));
    await new Promise((resolve) => setTimeout(resolve, 1_200)); // it goes on for a second after it has noticed
    const before = polls.length;
    await new Promise((resolve) => setTimeout(resolve, 1_500));
    expect(polls.length).toBe(before);
  });

  it('says since when the store is away, shows what was known, and comes back by itself', async () => {
    const store = memoryStore();
    const read = store.board?.read.bind(store.board);
    const { url, locks } = await serve({}, { store });
    const board = store.board as { read: typeof read };
    await locks.acquire('invoice:42');
    const { views } = watch(`${url}/locks/live`);
    await eventually(() => expect(views.at(-1)).toMatchObject({ awayMs: null, total: 1 }));
    board.read = () => Promise.reject(new Error('the network is gone'));
    await eventually(() => expect(views.at(-1)).toMatchObject({ awayMs: expect.any(Number), total: 1 }));
    board.read = read;
    await eventually(() => expect(views.at(-1)).toMatchObject({ awayMs: null, ageMs: 0 }));
  });

  it('counts repeated calls that did not run again', async () => {
    const { app, url } = await serve({}, { store: 'memory:' });
    let runs = 0;
    const pay = () => app.get(IdempotencyService).runOnce('payout:42', { waitMs: 0 }, () => (runs += 1));
    for (let i = 0; i < 3; i += 1) expect(await pay()).toBe(1);
    const { views } = watch(`${url}/locks/live`);
    await eventually(() => expect(views.at(-1)).toMatchObject({ repeats: { total: 2 } }));
  });

  it.each([
    ['the store keeps no list', undefined],
    [
      'the table for the list is missing',
      { read: () => Promise.reject(new LockConfigInvalidError('no table')) },
    ],
  ])('shows the locks of its own process, and says so, where %s', async (_, value) => {
    const store = Object.defineProperty(memoryStore(), 'board', { value });
    const { url, locks } = await serve({}, { store });
    await locks.acquire('invoice:42');
    const { views } = watch(`${url}/locks/live`);
    await eventually(() => expect(views.at(-1)).toMatchObject({ only: 'office', total: 1, awayMs: null }));
  });

  it.each([
    ['Express', () => undefined],
    ['Fastify', () => new FastifyAdapter()],
  ])('does not keep the application from stopping, on %s', async (_, make) => {
    const { app, url } = await serve({}, { adapter: make() });
    const { views, ended } = watch(`${url}/locks/live`);
    await eventually(() => expect(views.length).toBeGreaterThan(0));
    await app.close();
    await ended;
  });
});

describe('the calls of the dashboard', () => {
  const timeout = () => Promise.reject(new Error('timeout'));
  const pay = (service: IdempotencyService) =>
    service
      .runOnce('payment:42', {}, async (attempt) => {
        await attempt.step('reserve', { card: 'tok_secret' }, async () => 'result_secret', {
          onUnknown: 'rerun',
          keyTtlMs: Infinity,
        });
        await attempt.step('charge', {}, timeout, { onUnknown: 'reject' });
      })
      .catch(() => undefined);
  const lastCalls = ({ views }: ReturnType<typeof watch>) => views.at(-1)?.['calls'];

  it('cost an application without steps one command of the journal, even while retries fail', async () => {
    const records = memoryIdempotencyStore();
    const spies = (['open', 'get', 'list', 'count'] as const).map((name) =>
      jest.spyOn(records.journal!, name),
    );
    const { app, url } = await serve({}, { records });
    const service = app.get(IdempotencyService);
    const page = watch(`${url}/locks/live`);
    await service.runOnce('payout:42', {}, async () => {
      await expect(service.runOnce('payout:42', { waitMs: 0 }, () => 1)).rejects.toThrow('in progress');
      await eventually(() =>
        expect(lastCalls(page)).toMatchObject({ reported: [{ key: 'payout:42', failedRetries: 1 }] }),
      );
    });
    await eventually(() => expect(lastCalls(page)).toMatchObject({ reported: [] }));
    expect(spies.map(({ mock }) => mock.calls.length)).toEqual([0, 0, 1, 0]);
  });

  it('include those of another process, without arguments and results, and are unknown during an outage', async () => {
    const records = memoryIdempotencyStore();
    const other = new IdempotencyService({ store: records, namespace: 'shop' });
    open.push(other);
    await pay(other);
    const { url } = await serve({}, { records });
    const page = watch(`${url}/locks/live`);
    await eventually(() =>
      expect(lastCalls(page)).toMatchObject({ count: 1, unfinished: [{ key: 'payment:42' }] }),
    );
    const details = await (await fetch(`${url}/locks/call?key=payment:42`)).text();
    expect(details).toContain('"reserve":"done"');
    expect(details + JSON.stringify(page.views)).not.toContain('secret');

    jest.spyOn(records.journal!, 'list').mockRejectedValue(new Error('unavailable'));
    await eventually(() => expect(lastCalls(page)).toMatchObject({ isUnavailable: true }));
  });

  it('are listed while only the lock store is unavailable', async () => {
    const { app, url, locks } = await serve({}, { records: memoryIdempotencyStore() });
    await pay(app.get(IdempotencyService));
    jest.spyOn(locks.runtime.inspector, 'snapshot').mockRejectedValue(new Error('unavailable'));
    const page = watch(`${url}/locks/live`);
    await eventually(() => expect(page.views[0]).toMatchObject({ awayMs: expect.any(Number) }));
    expect(lastCalls(page)).toMatchObject({ isUnavailable: false, unfinished: [{ key: 'payment:42' }] });
  });

  it.each([
    ['a read-only dashboard', { allowRelease: false }, {}, {}, 403, 'unknown'],
    ['a failing guard', { guards: [{ canActivate: () => false }] }, {}, {}, 403, 'unknown'],
    ['another site', {}, { 'sec-fetch-site': 'cross-site' }, {}, 403, 'unknown'],
    ['no reason', {}, {}, { reason: ' ' }, 400, 'unknown'],
    ['no revision', {}, {}, { revision: undefined }, 400, 'unknown'],
    ['an unknown action', {}, {}, { action: 'delete' }, 400, 'unknown'],
    ['no key', {}, {}, { key: 42 }, 400, 'unknown'],
    ['a complete request', {}, {}, {}, 200, 'done'],
  ])('are settled or not, with %s', async (_, options, headers, changes, status, charge) => {
    const { app, url } = await serve(
      { allowRelease: true, ...options },
      { records: memoryIdempotencyStore() },
    );
    const service = app.get(IdempotencyService);
    await pay(service);
    const [{ id, revision }] = (await service.unfinished()) as [UnfinishedCall];
    const response = await fetch(`${url}/locks/settle`, {
      method: 'POST',
      headers: { 'content-type': 'application/json', ...headers },
      body: JSON.stringify({
        key: id,
        action: 'completed',
        step: 'charge',
        result: '1',
        revision,
        reason: 'paid',
        ...changes,
      }),
    });
    expect(response.status).toBe(status);
    expect(await service.unfinished()).toMatchObject([{ steps: { charge } }]);
  });
});
