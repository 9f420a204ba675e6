export type { FenceRow, PinOwner } from './owner.js';
export {
  isNewestToken,
  ownerRejection,
  PURGED_FENCE_HINT,
  requireFromThePast,
  staleTokenError,
  voidTransaction,
} from './rejections.js';
export { staleWriteEvent } from './stale-write-event.js';
export { TenantKeys } from './tenant-keys.js';
