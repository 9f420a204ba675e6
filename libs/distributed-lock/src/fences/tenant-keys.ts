// Decides by their tenant which locks protect rows of one database. The fence and the TypeORM guard call it.

import { isLockError, type Lease, LockConfigInvalidError } from '../core/index.js';
import type { LockService } from '../locks/index.js';

/**
 * Two tenants may lock `invoice:7` at the same time, for different rows. Their locks have the same key and different qualified keys.
 */
export class TenantKeys {
  /**
   * @param tenant the tenant that owns this database; undefined if all tenants share it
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

  /** The key, qualified with the tenant of this database, or else with that of the current call. */
  qualify(key: string): string {
    return this.locks.qualify(key, this.tenant);
  }

  /** All qualified keys under which a row may have been locked: {@link qualify}, and the one without a tenant. */
  all(key: string): readonly string[] {
    if (this.tenant !== undefined) return [this.qualify(key)];
    return [...new Set([this.qualify(key), this.locks.qualify(key, null)])];
  }

  /**
   * True if the lock's token belongs in the fence of this database. A shared database records the locks of all tenants.
   */
  concern({ key, qualifiedKey }: Pick<Lease, 'key' | 'qualifiedKey'>): boolean {
    return this.tenant === undefined || this.qualify(key) === qualifiedKey;
  }

  /**
   * True if the lock protects rows that the current call may write. A lock of another tenant or application does not.
   */
  protect({ key, qualifiedKey }: Pick<Lease, 'key' | 'qualifiedKey'>): boolean {
    try {
      if (this.qualify(key) === qualifiedKey) return true;
      return this.tenant === undefined && this.locks.qualify(key, null) === qualifiedKey;
    } catch (error) {
      if (!isLockError(error)) throw error; // the current call has no tenant, so only a lock without one counts
      return this.locks.qualify(key, null) === qualifiedKey;
    }
  }
}
