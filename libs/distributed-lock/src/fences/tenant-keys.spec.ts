import { lockBench } from '../../test/lock-bench.js';
import { TenantKeys } from './tenant-keys.js';

describe("a tenant's own database", () => {
  it('is rejected if locks have no tenants', () => {
    expect(() => new TenantKeys(lockBench().locks, 'acme')).toThrow(
      'The database is that of tenant "acme", and locks have no tenants',
    );
  });

  it("has rows that only that tenant's locks can have protected", () => {
    const { locks } = lockBench({ tenant: () => 'globex' });
    expect(new TenantKeys(locks, 'acme').all('invoice:1')).toEqual(['~acme:invoice:1']);
  });
});

describe('a database that all tenants share', () => {
  it("passes on an error of the application's tenant function", () => {
    const tenant = (): never => {
      throw new Error('not signed in');
    };
    const keys = new TenantKeys(lockBench({ tenant }).locks, undefined);
    expect(() => keys.protect({ key: 'invoice:1', qualifiedKey: '~:invoice:1' })).toThrow('not signed in');
  });
});
