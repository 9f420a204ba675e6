// Builds the event for a write with a stale token. The TypeORM guard and the fence of the adapters emit it.

import { type Lease, type LockEvent, nameIn } from '../core/index.js';
import type { FenceRow } from '../transaction/index.js';

interface StaleWrite extends Pick<Lease, 'key' | 'template' | 'store' | 'token'> {
  readonly entity: string;
  /** Null for a received token. */
  readonly ownerId: string | null;
  readonly heldMs: number | null;
  readonly reason?: 'old-read';
}

/** @param newest the current owner of the key, if that is known */
export function staleWriteEvent(
  type: 'stale-write-refused' | 'stale-write-passed',
  { ownerId, ...write }: StaleWrite,
  newest: Pick<FenceRow, 'ownerId' | 'token'> | null,
): LockEvent {
  const hasSuccessor = newest !== null && newest.token > write.token;
  return {
    type,
    ...write,
    late: ownerId === null ? null : nameIn(ownerId),
    successor: hasSuccessor ? { name: nameIn(newest.ownerId), token: newest.token } : null,
  };
}
