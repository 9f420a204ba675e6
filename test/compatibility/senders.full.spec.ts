// The last release knows fewer parts of an origin, and no decline that answers one try. Whichever release gets the retry
// of the other's call, it runs nothing again.
import { describeWithServers, startRedis, type TestServer } from '../support/servers/index.js';
import { DIRECTIONS, LAST_RELEASE, Replica, type Neighbour } from './releases.js';
import type { Commands } from './senders-process.js';

const APPLICATION = 'test/compatibility/senders-process.ts';

interface Sent {
  readonly login?: object;
  readonly headers?: Record<string, string>;
  readonly body?: object;
}

const ANN = { login: { user: { id: 'ann' } } };
const RETRIES: [string, string, Sent][] = [
  ['a top-up of a user', 'top-up', ANN],
  ['a top-up from a browser', 'top-up', { headers: { 'sec-fetch-site': 'same-origin' } }],
  ['a top-up with a key', 'top-up', { ...ANN, headers: { 'idempotency-key': 'k' } }],
  ['a top-up with a request id', 'top-up', { ...ANN, body: { requestId: 'r' } }],
  ['a top-up by a webhook', 'top-up', {}],
  ['the payment of an invoice', 'pay', ANN],
  ['a user in a session', 'pay', { login: { session: { userId: 'ann' } } }],
  ['an opaque token', 'report', { headers: { authorization: 'Bearer token-of-ann' } }],
  ['a tenant in a header', 'report', { ...ANN, headers: { 'x-tenant-id': 'north' } }],
  ['a route with a fingerprint', 'fingerprint', { headers: { 'idempotency-key': 'k' } }],
  ['a declined order', 'order', { body: { card: 'empty' } }],
];

describeWithServers(['redis'], 'a retry beside the last release', () => {
  let replicas: Record<Neighbour, Replica<Commands>>;
  beforeAll(() => {
    replicas = {
      [LAST_RELEASE]: new Replica(LAST_RELEASE, APPLICATION),
      present: new Replica('present', APPLICATION),
    };
  });
  afterAll(() => Promise.all(Object.values(replicas).map((one) => one.kill())));

  const runs = async () => (await replicas[LAST_RELEASE].do('runs')) + (await replicas.present.do('runs'));

  describe.each([
    ['in plain text', false],
    ['encrypted', true],
  ])('stored %s', (_, isEncrypted) => {
    describe.each(DIRECTIONS)('from %s to %s', (first, second) => {
      let redis: TestServer;
      const urls = new Map<Neighbour, string>();
      let calls = 0;
      beforeAll(async () => {
        redis = await startRedis();
        for (const one of [first, second])
          urls.set(one, await replicas[one].do('start', redis.url, isEncrypted));
      });
      afterAll(async () => {
        for (const one of [first, second]) await replicas[one].do('stop');
        await redis.stop();
      });
      beforeEach(() => (calls += 1));

      async function send(to: Neighbour, route: string, { login = {}, headers, body = {} }: Sent) {
        const response = await fetch(`${urls.get(to)}/call-${calls}/${route}`, {
          method: 'POST',
          headers: { 'content-type': 'application/json', 'x-test': JSON.stringify(login), ...headers },
          body: JSON.stringify(body),
        });
        return { status: response.status, text: await response.text() };
      }

      it.each(RETRIES)('is replayed: %s', async (__, route, sent) => {
        const before = await runs();
        const response = await send(first, route, sent);
        expect(response.status).toBe(route === 'order' ? 402 : 201);
        expect([await send(second, route, sent), await runs()]).toEqual([response, before + 1]);
      });

      it("takes the next provider key after the other release's decline", async () => {
        expect((await send(first, 'charge', { body: { card: 'empty' } })).status).toBe(402);
        const paid = await send(second, 'charge', { body: { card: 'full' } });
        expect(paid).toEqual({ status: 201, text: expect.stringMatching(/#2$/) });
        expect(await send(first, 'charge', { body: { card: 'full' } })).toEqual(paid);
      });
    });
  });
});
