export { parseStoreAddress, STORE_ADDRESSES, type StoreAddress } from './store-address.js';
export type { Login as StoreLogin } from './server-list.js';
export {
  type ConnectionTerms,
  type InspectionTerms,
  type OwnFence,
  type ServerReport,
  type StoresAt,
  type TableReport,
  type StoresAtOptions,
  type StoreUrl,
  type StoreUrlOptions,
} from './store-types.js';
export { mongoUrlOf, secretsOfMongoUrl } from './mongodb-url.js';
export { normalizeRedisUrl } from './redis-url.js';
export { mergeTls, takeTlsParameters } from './tls-parameters.js';
export { withoutPassword } from './url-text.js';
export { missingPackageError } from './missing-package.js';
export { OLDEST_PEERS, warnOfOldPeer } from './peer-versions.js';
export { urlFlag, urlOf, withUrl } from './command-flags.js';
export { recordsOf, withRecords } from './offered-records.js';
