/* Which of two requests with equal arguments gets a replay. senders.spec.ts and senders.matrix.spec.ts run these tests. */
import { randomUUID } from 'node:crypto';

import { Decimal } from 'decimal.js';

import { REFUSED, type Billing, type BillingApp, type Sent } from './billing-app.js';

type Call = (billing: Billing, id: string, request: { user?: object }) => Promise<unknown>;

export const ANN: Sent = { login: { user: { id: 'ann' } } };
export const topUp: Call = (billing, id) => billing.topUp(id, 50);

function jwt(claims: object): string {
  const parts = [{ alg: 'HS256' }, claims].map((part) =>
    Buffer.from(JSON.stringify(part)).toString('base64url'),
  );
  return [...parts, randomUUID()].join('.');
}
const bearer = (token: string): Sent => ({ headers: { authorization: `Bearer ${token}` } });
const withKey = (key: string, sent: Sent): Sent => ({
  ...sent,
  headers: { ...sent.headers, 'idempotency-key': key },
});
const both = <T>(sent: (value: T) => Sent, ...values: [T, T]) => values.map(sent) as [Sent, Sent];
const BASIC = { authorization: 'Basic aG9vazpzZWNyZXQ=' };

export function describeEqualAmounts(app: () => BillingApp): void {
  const send = (call: Call, ...all: Sent[]) => {
    const id = randomUUID();
    return app().send((billing, request) => call(billing, id, request), ...all);
  };

  it.each<[string, Call, Sent?, Sent?]>([
    ['a number', topUp],
    ['a numeric text', (billing, id) => billing.topUp(id, '12.50')],
    ['a text with a decimal comma', (billing, id) => billing.topUp(id, '12,50')],
    [
      "an amount beside the user's external id",
      (billing, id) => billing.order({ note: id, cents: 50, user: { externalId: 'e' } }),
    ],
    [
      'another X-Idempotency-Key',
      topUp,
      ...both((key) => ({ ...ANN, headers: { 'x-idempotency-key': key } }), 'a', 'b'),
    ],
    ['a bigint', (billing, id) => billing.topUp(id, 50n)],
    ['a decimal', (billing, id) => billing.topUp(id, new Decimal('12.5'))],
    ['an amount in a list of a DTO', (billing, id) => billing.order({ note: id, lines: [{ quantity: 2 }] })],
    ["an amount that equals the wallet's id", (billing) => billing.topUp(50, 50)],
    ['a refund of the payment that the method locks', (billing, id) => billing.refund(id, 50)],
    ['a user in a session', topUp, { login: { session: { userId: 'ann' } } }],
    ['a user with an opaque token', topUp, bearer('token-of-ann')],
    ['a browser without a login', topUp, { headers: { 'sec-fetch-site': 'same-origin' } }],
    ['a request without a key, after one with a key', topUp, withKey('k', ANN), ANN],
    [
      'another request id in the body',
      topUp,
      ...both((requestId) => ({ ...ANN, body: { requestId } }), 'a', 'b'),
    ],
  ])('refuses a second equal payment: %s', async (_, call, first = ANN, second = first) => {
    expect(await send(call, first, second)).toEqual({ results: [1, REFUSED], runs: 1 });
  });

  it.each<[string, Call, Sent?, Sent?]>([
    ['an id', (billing, id) => billing.pay(id)],
    ['a number that the method locks', (billing) => billing.pay(42)],
    [
      'numbers that are no amounts',
      (billing, id) => billing.order({ note: id, agentId: 7, year: 2027, version: 3 }),
    ],
    ['an amount and a request id', (billing, id) => billing.order({ requestId: id, cents: 50 })],
    ['an amount and an order id', (billing, id) => billing.order({ order_id: id, cents: 50 })],
    ['the same Idempotency-Key', topUp, withKey('k', ANN)],
    ['the same X-Idempotency-Key', topUp, { ...ANN, headers: { 'x-idempotency-key': 'k' } }],
    ['the same request id in the body', topUp, { ...ANN, body: { requestId: 'a' } }],
    [
      'the numbers of the user',
      (billing, id, { user }) => billing.order({ note: id, user }),
      { login: { user: { id: 'ann', age: 30 } } },
    ],
    ['a webhook without a login', topUp, ...both((attempt) => ({ body: { attempt } }), 1, 2)],
    ['a webhook with a password and an event', topUp, { headers: BASIC, body: { event: { id: 'evt_1' } } }],
    [
      'a signed webhook behind a gateway',
      topUp,
      { headers: { 'x-api-key': 'gateway', 'stripe-signature': 't=1' } },
    ],
    ["a webhook with a balancer's cookie", topUp, { headers: { cookie: `AWSALB=${'a'.repeat(20)}` } }],
  ])('replays a retry: %s', async (_, call, first = ANN, second = first) => {
    expect(await send(call, first, second)).toEqual({ results: [1, 1], runs: 1 });
  });

  it('replays an equal call in one request', async () => {
    const twice: Call = async (billing, id) => [await billing.topUp(id, 50), await billing.topUp(id, 50)];
    expect(await send(twice, ANN)).toEqual({ results: [[1, 1]], runs: 1 });
  });

  it('replays an equal call in the retry of an enclosing call', async () => {
    const failures = [true, false];
    const { results, runs } = await send(
      (billing, id) => billing.checkout(id, { fails: failures.shift()! }),
      ANN,
      ANN,
    );
    expect([results[1], runs]).toEqual([1, 1]);
  });

  it("books both payments and no retry, with the advised key that has the payment's id", async () => {
    const payments = [randomUUID(), randomUUID()];
    const ids = [...payments, ...payments];
    const sent = await send((billing, id) => billing.topUpOnce(id, ids.shift()!, 50), ANN, ANN, ANN, ANN);
    expect(sent).toEqual({ results: [1, 2, 1, 2], runs: 2 });
  });

  it('replays with the advised fingerprint, but runs again for a job, as the advice says', async () => {
    const id = randomUUID();
    expect(await send((billing) => billing.setLimit(id, 50), ANN, ANN)).toEqual({ results: [1, 1], runs: 1 });
    expect(await app().billing.setLimit(id, 50)).toBe(2);
  });
}

export const LOGINS: [string, (name: string) => Sent][] = [
  ['session.userId', (userId) => ({ login: { session: { userId } } })],
  ['session.user.id', (id) => ({ login: { session: { user: { id } } } })],
  ['user._id', (_id) => ({ login: { user: { _id } } })],
  ['auth.userId', (userId) => ({ login: { auth: { userId } } })],
  ['auth.uid', (uid) => ({ login: { auth: { uid } } })],
  ['currentUser.id', (id) => ({ login: { currentUser: { id } } })],
  ["a gateway's header", (name) => ({ headers: { 'x-user-id': name } })],
  ['a JWT in a header', (sub) => bearer(jwt({ sub }))],
  ['a JWT in a cookie', (sub) => ({ headers: { cookie: `theme=dark; access_token=${jwt({ sub })}` } })],
  ['a JWT with only an email', (email) => bearer(jwt({ email }))],
  ['a JWT with its user below data', (id) => bearer(jwt({ data: { id } }))],
  ['a JWT without a scheme', (sub) => ({ headers: { authorization: jwt({ sub }) } })],
  ['a JWT in x-access-token', (sub) => ({ headers: { 'x-access-token': jwt({ sub }) } })],
  ['an opaque token', (name) => bearer(`token-of-${name}`)],
  ['an API key', (name) => ({ headers: { 'x-api-key': name } })],
  [
    "a session's cookie",
    (name) => ({ headers: { cookie: `csrf_token=${'c'.repeat(20)}; sid=${name.repeat(8)}` } }),
  ],
];

export const TENANTS: [string, (name: string) => Sent][] = [
  ['a header', (name) => ({ ...ANN, headers: { 'x-tenant-id': name } })],
  [
    'the session',
    (name) => ({ login: { ...ANN.login, session: { session: { activeOrganizationId: name } } } }),
  ],
  ['a relation of the user', (id) => ({ login: { user: { id: 'ann', workspace: { id } } } })],
  ['a JWT', (org_id) => bearer(jwt({ sub: 'ann', org_id }))],
];

export function describeSenders(app: () => BillingApp): void {
  const send = (method: 'pay' | 'report' | 'catalogue' | 'notify', ...all: Sent[]) => {
    const id = randomUUID();
    return app().send((billing) => billing[method](id), ...all);
  };
  const REPORT = expect.stringMatching(/ 1$/);
  const session = (userId: string): Sent => ({ login: { session: { userId } } });

  it.each([...LOGINS, ...TENANTS])('withholds a result from another sender in %s', async (_, as) => {
    expect(await send('pay', as('ann'), as('bob'), as('ann'))).toEqual({ results: [1, REFUSED, 1], runs: 1 });
    const results = [REPORT, REFUSED, REPORT];
    expect(await send('report', as('ann'), as('bob'), as('ann'))).toEqual({ results, runs: 1 });
  });

  it.each([...LOGINS, ...TENANTS])("shares a result with caller: 'anybody', in %s", async (_, as) => {
    expect(await send('catalogue', as('ann'), as('bob'))).toEqual({ results: [REPORT, REPORT], runs: 1 });
  });

  it.each<[string, Sent, Sent]>([
    ['a refreshed JWT', ...both((iat) => bearer(jwt({ sub: 'ann', iat })), 1, 2)],
    [
      'a new session of the user',
      ...both((sid) => ({ ...session('ann'), headers: { cookie: `sid=${sid.repeat(20)}` } }), 'a', 'b'),
    ],
    [
      'a changed cookie beside the same one',
      ...both(
        (next) => ({ headers: { cookie: `sid=${'a'.repeat(20)}; auth=${next.repeat(20)}` } }),
        'b',
        'c',
      ),
    ],
    [
      'a new opaque token under the same random key',
      ...both((token) => withKey('9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb6d', bearer(token)), 'a', 'b'),
    ],
    [
      'a new opaque token with the same event',
      ...both((token) => ({ ...bearer(token), body: { eventId: 'e' } }), 'a', 'b'),
    ],
    [
      'a new signature in the Authorization header',
      ...both((mac) => ({ headers: { authorization: `HMAC ${mac}` } }), 'a', 'b'),
    ],
    ['a tenant in another case', ...both((name) => ({ headers: { 'x-tenant': name } }), 'north', 'NORTH')],
    ['a request without a login', session('ann'), {}],
    ['another handler', session('ann'), { ...session('provider'), handler: 'hooks' }],
  ])('replays a result to %s', async (_, first, second) => {
    expect(await send('report', first, second)).toEqual({ results: [REPORT, REPORT], runs: 1 });
  });

  it('shares an empty result between users, but not between tenants', async () => {
    const [, inTenant] = TENANTS[0]!;
    expect((await send('notify', session('ann'), session('bob'))).results).not.toContain(REFUSED);
    expect((await send('notify', inTenant('north'), inTenant('south'))).results[1]).toBe(REFUSED);
  });
}
