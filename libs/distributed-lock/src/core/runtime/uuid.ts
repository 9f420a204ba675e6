// UUIDs that leave the process. Node's `randomUUID()` keeps a pool, which the clones of a memory snapshot would share.

import { newOwnerId } from './platform.js';

/** Returns a random UUID of version 4. */
export function newUuid(): string {
  return newOwnerId().replace(/(.{8})(.{4}).(.{3}).(.{3})/, '$1-$2-4$3-8$4-');
}
