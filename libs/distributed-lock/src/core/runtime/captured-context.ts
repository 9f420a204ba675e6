// Captures an async context for as long as the process lives. Shared timers use it to run outside every call.

import { AsyncResource } from './platform.js';

/** The current async context. Jest does not report it as an open handle. */
export function captureContext(name: string): AsyncResource {
  const context = new AsyncResource(name);
  context.emitDestroy(); // It stays usable. On Bun, this method returns nothing.
  return context;
}
