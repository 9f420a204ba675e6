// Splits work on all invoices into batches, so that statements and pending promises stay small.
import { setImmediate } from 'node:timers/promises';

/**
 * Yields to the event loop after each batch. SQLite queries are synchronous and never do, but only then are signals handled
 * and the driver's native results freed.
 */
export async function* batchesOf<T>(items: readonly T[], size: number): AsyncGenerator<T[]> {
  for (let i = 0; i < items.length; i += size) {
    yield items.slice(i, i + size);
    await setImmediate();
  }
}
