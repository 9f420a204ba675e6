// Lets a deployment boot whose RECORD_STORE is still Redis or memory. A new application keeps its records in its database.
import { parseStoreAddress, type DistributedLockOptions } from 'nestjs-distributed-lock';

/** Those stores can lose a payment's steps. `'0.5'` is the last set of `strict` that does not reject them. */
export function allowVolatileRecords(url: string | undefined): Pick<DistributedLockOptions, 'strict'> {
  const kind = url && parseStoreAddress(url).kind;
  return kind === 'redis' || kind === 'memory' ? { strict: '0.5' } : {};
}
