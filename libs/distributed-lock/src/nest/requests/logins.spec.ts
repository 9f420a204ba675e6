import { loginOf } from './logins.js';

const encoded = (part: unknown) => Buffer.from(JSON.stringify(part)).toString('base64url');

describe('the search for a login', () => {
  it('calls an auth function on its request', () => {
    const request = {
      claims: { userId: 'ann', orgId: 'North' },
      auth() {
        return this.claims;
      },
    };
    expect(loginOf(request as object)).toEqual({ id: 'ann', tenant: 'north', secrets: [] });
  });

  it('reads a document and an ObjectId as their JSON', () => {
    const user = { toJSON: () => ({ _id: { toJSON: () => '65f0' } }) };
    expect(loginOf({ user }).id).toBe('65f0');
  });

  it('finds a user who is also deep in the session', () => {
    const user = { _id: 'ann' };
    expect(loginOf({ user, session: { passport: { user } } } as object).id).toBe('ann');
  });

  it('does not take somebody below the user for the sender', () => {
    expect(loginOf({ user: { manager: { userId: 'bob' } } }).id).toBeUndefined();
  });

  it('goes on after what throws, rejects, or refers to itself', async () => {
    const fail = () => {
      throw new Error('No login');
    };
    const user: Record<string, unknown> = { lazy: { toJSON: fail }, uid: 'ann' };
    const list: unknown[] = [user];
    list.push(list);
    Object.assign(user, { self: user, list });
    const request = { user, auth: async () => fail() };
    expect(loginOf(Object.defineProperty(request, 'session', { get: fail })).id).toBe('ann');
    await new Promise(setImmediate);
  });

  it('does not load a lazy relation', () => {
    const get = jest.fn();
    const user = Object.create(Object.defineProperty({}, 'tenant', { get, enumerable: true }));
    loginOf({ user });
    expect(get).not.toHaveBeenCalled();
  });

  it('takes a malformed JWT for an opaque token', () => {
    const token = `${encoded({ alg: 'none' })}.${encoded({ sub: 'ann' }).slice(0, -4)}.`;
    expect(loginOf({ headers: { authorization: `Bearer ${token}` } }).secrets).toEqual([token]);
  });

  it.each([
    ['no header of a JWT', `v2.${encoded({ sub: 'ann' })}.signature`],
    ['no claims', `${encoded({ alg: 'none' })}.${encoded(42)}.signature`],
  ])('takes a token with dots and %s for an opaque one', (_, token) => {
    expect(loginOf({ headers: { authorization: `Bearer ${token}` } }).secrets).toEqual([token]);
  });

  it('ignores short cookies and those against CSRF', () => {
    const [token, session] = ['t'.repeat(20), `${'s'.repeat(20)}=`];
    const cookie = `auth=yes; XSRF-TOKEN=${token}; ${token}; connect.sid=${session}`;
    expect(loginOf({ headers: { cookie } }).secrets).toEqual([session]);
  });

  it('finds the sender among more names than it caches, and after a very long one', () => {
    const many = Object.fromEntries(Array.from({ length: 10_000 }, (_, i) => [`x-${i}`, 'value']));
    const headers = { ...many, [`${'x'.repeat(10_000)}-tenant-id`]: 'north', 'x-user-id': 'ann' };
    expect([loginOf({ headers }), loginOf({ headers })]).toEqual(
      Array(2).fill({ id: 'ann', tenant: 'north', secrets: [] }),
    );
  });
});
