// What `idempotentRoutes` and `httpExceptions` promise for the API of api-process.ts, on any version of Nest.

import type { Replica } from '../../compatibility/releases.js';
import { seededRandom } from '../../support/seed.js';
import { startRedis } from '../../support/servers/index.js';
import { Opened } from '../../support/opened.js';
import type { Commands } from './api-process.js';

export const API = 'test/nest/routes/api-process.ts';
export const ADAPTERS = ['Express', 'Fastify'] as const;

export const ORDER_ROUTES = [
  'POST /orders',
  'PUT /orders/1',
  'PATCH /orders/1',
  'DELETE /orders/1',
  'POST /archive',
  'PUT /archive/1',
  'POST /carts',
];
const COVERED = [...ORDER_ROUTES, 'POST /generated/1?q=x', 'POST /webhook'];
const UNPROTECTED = [
  'GET /orders',
  'POST /drafts',
  'POST /search',
  'POST /upload',
  'POST /events',
  'POST /manual',
];

interface Sent {
  readonly key?: string | undefined;
  readonly user?: string | undefined;
  readonly item?: string;
}

export async function send(url: string, route: string, { key, user, item = 'lamp' }: Sent = {}) {
  const [method, path] = route.split(' ');
  const [type, body] = /upload|avatar/.test(route)
    ? [
        'multipart/form-data; boundary=b',
        `--b\r\nContent-Disposition: form-data; name="file"; filename="a"\r\n\r\n${item}\r\n--b--\r\n`,
      ]
    : ['application/json', `{ "item":  "${item}" }`];
  const response = await fetch(url + path, {
    method,
    headers: {
      connection: 'close',
      'content-type': type,
      ...(key && { 'idempotency-key': key }),
      ...(user && { 'x-user': user }),
    },
    body: method === 'GET' ? undefined : body,
  });
  const headers = Object.fromEntries([...response.headers].filter(([name]) => name !== 'date'));
  return { status: response.status, headers, text: await response.text() };
}

export function describeApi(api: () => Replica<Commands>): void {
  describe.each(ADAPTERS)('on %s', (adapter) => {
    const opened = new Opened();
    const covered = adapter === 'Express' ? [...COVERED, 'POST /avatar'] : COVERED;
    const all = [...covered, ...UNPROTECTED, 'POST /login', 'POST /guarded'];
    const start = (options = {}) => api().do('start', adapter, options);
    const warned = async (code: string) =>
      (await api().do('warnings'))
        .filter((line) => line.startsWith(`[${code}]`))
        .map((line) => /\w+\.\w+/.exec(line)?.[0]);
    afterEach(() => api().do('stopAll'));

    it('responds to a request without a key as without the option', async () => {
      const [plain, adopted] = [await start(), await start({ idempotentRoutes: true, httpExceptions: true })];
      for (const route of all)
        for (const user of ['ann', 'ann', undefined]) {
          const expected = await send(plain, route, { user });
          expect(expected.status).toBeLessThan(500);
          expect([route, await send(adopted, route, { user })]).toEqual([route, expected]);
        }
      expect(await warned('CLIENT_KEY_IGNORED')).toEqual([]);
    });

    // The model sends only the first request of each user, route and key to an application without the option.
    it('runs each covered route once for a user and a key, in a random sequence of requests', async () => {
      const [adopted, plain] = [await start({ idempotentRoutes: true }), await start()];
      const random = seededRandom(adapter);
      const pick = <T>(values: readonly T[]) => values[Math.floor(random() * values.length)] as T;
      const records = new Map<string, { item: string; status: number; text: string }>();
      const rejected = { status: 422, text: expect.stringContaining('IDEMPOTENCY_KEY_REUSED') };
      async function model(route: string, sent: Required<Sent>) {
        const id = `${route} ${sent.user} ${sent.key}`;
        const known = records.get(id);
        if (known) return known.item === sent.item ? known : rejected;
        const response = await send(plain, route, sent);
        if (sent.key && sent.user && [...covered, 'POST /login'].includes(route))
          records.set(id, { ...response, item: sent.item });
        return response;
      }
      const retries = all.flatMap((route) =>
        ['ann', 'bob', 'ann'].map((user) => ({ route, user, key: 'a', item: 'lamp' })),
      );
      const others = Array.from({ length: 150 }, () => ({
        route: pick(all),
        user: pick(['ann', 'bob', undefined]),
        key: pick(['a', 'b', undefined]),
        item: pick(['lamp', 'lamp', 'desk']),
      }));
      for (const sent of [...retries, ...others]) {
        const { status, text } = await model(sent.route, sent);
        expect({ sent, ...(await send(adopted, sent.route, sent)) }).toMatchObject({ sent, status, text });
      }
      expect(await api().do('runs', adopted)).toBe(await api().do('runs', plain));
      expect(await warned('COOKIE_NOT_REPLAYED')).toEqual(['Site.login']);
    });

    it('runs concurrent duplicates once', async () => {
      const url = await start({ idempotentRoutes: true });
      await Promise.all(
        [...covered, ...covered, ...covered].map((route) => send(url, route, { key: 'k', user: 'ann' })),
      );
      expect(await api().do('runs', url)).toBe(covered.length);
    });

    it('gives a retried login its cookie, and warns once of each route that ignores a key', async () => {
      const url = await start({ idempotentRoutes: true });
      for (const key of ['k', 'k']) {
        expect((await send(url, 'POST /login', { key })).headers).toHaveProperty('set-cookie');
        for (const route of UNPROTECTED) await send(url, route, { key, user: 'ann' });
      }
      expect(await warned('CLIENT_KEY_IGNORED')).toEqual(['Site.login', 'Site.upload', 'Site.events']);
    });

    it('leaves earlier and later applications of the process alone', async () => {
      const urls = [
        await start(),
        await start({ idempotentRoutes: true }),
        await start(),
        await start({ idempotentRoutes: { header: 'X-Key' } }),
      ];
      const runs = [];
      for (const url of urls) {
        for (const route of [...covered, ...covered]) await send(url, route, { key: 'k', user: 'ann' });
        runs.push((await api().do('runs', url)) / covered.length);
      }
      expect(runs).toEqual([2, 1, 2, 2]);
    });

    it('shows Swagger an optional header, only on the covered routes of its own application', async () => {
      const plain = await start();
      const [before] = await api().do('documents', plain);
      const [paths, after] = await api().do('documents', await start({ idempotentRoutes: true }), plain);
      expect(after).toEqual(before);
      expect(JSON.stringify(after)).not.toContain('Idempotency-Key');
      for (const path of ['/drafts', '/drafts/{id}', '/search', '/events', '/manual'])
        expect(paths![path]).toEqual(before![path] ?? 'a path');
      expect(paths!['/orders']!.get).toEqual(before!['/orders']!.get);
      for (const path of ['/orders', '/archive', '/carts', '/generated/{id}']) {
        const { parameters, responses } = paths![path]!.post!;
        expect(parameters).toContainEqual(
          expect.objectContaining({ name: 'Idempotency-Key', required: false }),
        );
        expect(Object.keys(responses)).toEqual(['201', '400', '409', '422', '423', '503']);
      }
    });

    it("sends an outage in the application's format, and still serves requests without a key", async () => {
      const redis = opened.server(await startRedis());
      const url = await start({
        store: redis.url,
        idempotentRoutes: true,
        httpExceptions: true,
        defaults: { outageWaitMs: 0 },
        shutdownGraceMs: 0,
      });
      await redis.stop();
      const { status, headers, text } = await send(url, 'POST /orders', { key: 'k', user: 'ann' });
      expect([status, headers['retry-after'], JSON.parse(text).failure.code]).toEqual([
        503,
        '2',
        'STORE_UNAVAILABLE',
      ]);
      expect((await send(url, 'POST /orders', { user: 'ann' })).status).toBe(201);
      expect(await api().do('runs', url)).toBe(1);
    });
  });
}
