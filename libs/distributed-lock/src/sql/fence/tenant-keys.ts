import { isLockError, type Lease, LockConfigInvalidError, type LockService } from '../../core/index.js';

/**
 * Knows which locks protect rows of this database.
 *
 * Two tenants may lock `invoice:7` at the same time, and mean different rows. Their locks have the same key and different qualified keys.
 */
export class TenantKeys {
  /**
   * @param tenant whose database this is; undefined when all tenants share it
   * @throws {LockConfigInvalidError} the database has a tenant, and locks have none
   */
  constructor(
    private readonly locks: LockService,
    readonly tenant: string | undefined,
  ) {
    if (tenant === undefined || locks.hasTenants) return;
    throw new LockConfigInvalidError(
      `The database is that of tenant "${tenant}", and locks have no tenants, so none would protect its rows. Write ` +
        'DistributedLockModule.forRoot({ tenant: () => … }), which names the tenant of the present call.',
    );
  }

  /** The qualified key, with the tenant of this database. If it has none, with that of the present call. */
  qualify(key: string): string {
    return this.locks.qualify(key, this.tenant);
  }

  /** All qualified keys under which a row may have been locked: {@link qualify}, and the one without a tenant. */
  all(key: string): readonly string[] {
    if (this.tenant !== undefined) return [this.qualify(key)];
    return [...new Set([this.qualify(key), this.locks.qualify(key, null)])];
  }

  /** True when this database has to hear of the lock. One without a tenant hears of the locks of all. */
  concern({ key, qualifiedKey }: Pick<Lease, 'key' | 'qualifiedKey'>): boolean {
    return this.tenant === undefined || this.qualify(key) === qualifiedKey;
  }

  /** True when the lock protects rows that the present call may write. That of another tenant or application protects others. */
  protect({ key, qualifiedKey }: Pick<Lease, 'key' | 'qualifiedKey'>): boolean {
    try {
      return this.all(key).includes(qualifiedKey);
    } catch (error) {
      if (!isLockError(error)) throw error; // the present call has no tenant, so only a lock without one counts
      return this.locks.qualify(key, null) === qualifiedKey;
    }
  }
}
