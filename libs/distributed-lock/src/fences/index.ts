export { CallSite, CAPTURES_PER_PLACE } from './call-site.js';
export { claimNotes } from './claim-notes.js';
export {
  isNewestToken,
  ownerRejection,
  PURGED_FENCE_HINT,
  requireFromThePast,
  staleTokenError,
  voidTransaction,
} from './rejections.js';
export type { StoredClaim } from './rival-claims.js';
export { staleWriteEvent } from './stale-write-event.js';
export { type ClaimStore, type ClaimWrite, TableClaims } from './table-claims.js';
export { TenantKeys } from './tenant-keys.js';
export { heldHere, isUnfenced, requireReason, unfenced } from './unfenced.js';
