import type { INestApplicationContext } from '@nestjs/common';
import { LockService } from 'nestjs-distributed-lock';

import { until } from '../../../support/eventually.js';

export function gate(): { readonly opened: Promise<void>; readonly open: () => void } {
  let open = (): void => undefined;
  const opened = new Promise<void>((resolve) => (open = resolve));
  return { opened, open };
}

/** Starts locked work for which a drain waits. The returned function ends it. */
export async function holdDrain(app: INestApplicationContext): Promise<() => void> {
  const [begun, end] = [gate(), gate()];
  void app.get(LockService).withLock('export', () => (begun.open(), end.opened));
  await begun.opened;
  return end.open;
}

export function untilDraining(app: INestApplicationContext): Promise<void> {
  const { lifecycle } = app.get(LockService).runtime;
  return until('the drain has begun', () => lifecycle.closing.aborted);
}
