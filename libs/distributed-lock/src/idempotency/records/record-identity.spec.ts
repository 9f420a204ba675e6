import * as fc from 'fast-check';

import { hasCode, KeySpace, lockKey } from '../../core/index.js';
import { identify, type IdempotentCall } from './record-identity.js';

const bare = new KeySpace({});
const idOf = (call: IdempotentCall, scope = bare): string => identify(call, scope).id;

describe('the identity of a call', () => {
  it('is shared by no two calls that differ in key, operation or caller, whatever delimiters are in them', async () => {
    const text = fc.oneof(
      fc.constantFrom('a', 'b', ':', '#', '","', 'a","b', '\\', '"', 'null', '~', '%'),
      fc.string({ minLength: 1 }),
    );
    const part = fc.option(text, { nil: undefined });
    const call = fc.record({ key: text, operation: part, caller: part });
    const equal = (a: object, b: object): boolean =>
      JSON.stringify(Object.entries(a).sort()) === JSON.stringify(Object.entries(b).sort());
    await fc.assert(
      fc.property(call, call, (one, other) => {
        fc.pre(!/[\ud800-\udfff]/.test(JSON.stringify([one, other])));
        expect(idOf(one) === idOf(other)).toBe(equal(one, other));
      }),
      { seed: Number(process.env.SEED ?? 1), numRuns: 2_000 },
    );
  });

  it('is 43 characters of base64url, and the same in every process', () => {
    expect(idOf({ key: 'payout:42' })).toMatch(/^[\w-]{43}$/);
    expect(idOf({ key: 'payout:42' })).toBe('x-SG5P6LhJaigtCWZSrji2cpcMzJCjSxvDDQHJrMvPY');
  });

  it('keeps namespaces and tenants apart, and does not guess a tenant', () => {
    let tenant: string | undefined = 'a';
    const ofTenants = new KeySpace({ namespace: 'billing', tenant: () => tenant });
    const ofA = idOf({ key: 'k' }, ofTenants);
    tenant = 'b';
    const ids = [
      ofA,
      idOf({ key: 'k' }, ofTenants),
      idOf({ key: 'k', tenant: null }, ofTenants),
      idOf({ key: 'k' }),
    ];
    expect(new Set(ids).size).toBe(4);
    tenant = undefined;
    expect(() => idOf({ key: 'k' }, ofTenants)).toThrow(/which tenant/);
  });

  it('gives the namespace and the key to the outside, or a digest where that would not do', () => {
    const scope = new KeySpace({ namespace: 'billing' });
    const PayoutKey = lockKey('payout:<id>');
    expect(identify({ key: PayoutKey({ id: 42 }) }, scope).idempotencyKey).toBe('billing:payout:42');
    const digests = [{ key: 'k', caller: 'u1' }, { key: 'k', operation: 'pay' }, { key: 'x'.repeat(250) }];
    for (const call of digests) expect(identify(call, scope).idempotencyKey).toBe(idOf(call, scope));
  });

  it('labels records without any value', () => {
    expect(identify({ key: 'payout:42' }, bare).label).toBe('payout:…');
    expect(identify({ key: { key: 'payout:42', template: 'payout:<id>' } }, bare).label).toBe('payout:<id>');
    expect(identify({ key: 'a@b.example', operation: 'payments.create' }, bare).label).toBe(
      'payments.create',
    );
  });

  it('rejects an invalid key', () => {
    for (const key of ['', undefined, 'x'.repeat(1_025), '\ud800']) {
      let error: unknown;
      try {
        idOf({ key } as IdempotentCall);
      } catch (caught) {
        error = caught;
      }
      expect(hasCode(error, 'LOCK_KEY_INVALID')).toBe(true);
    }
  });
});
