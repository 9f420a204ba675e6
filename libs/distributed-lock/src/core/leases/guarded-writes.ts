// The check of a lease before a write that a database fence guards. All data layers call it, and so does a tick that has
// marked its start.

import type { Lease } from './lease.js';

/**
 * As `lease.assertHeld()`, but an uncertain lease passes. The fence decides then: if there is no newer owner, the write is
 * right, and stopping it would turn a short stall of the store into a call that needs an operator.
 */
export function assertNotEnded(lease: Lease): void {
  if (lease.state.kind !== 'uncertain') lease.assertHeld();
}
