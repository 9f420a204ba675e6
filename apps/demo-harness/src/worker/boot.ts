import type { INestApplicationContext } from '@nestjs/common';
import { LockEvents } from 'nestjs-distributed-lock';

import { TransfersService } from '../../../demo-billing/src/bank/transfers.service.js';
import { BillingService } from '../../../demo-billing/src/billing/billing.service.js';
import type { AppOptions } from '../application/app-options.js';
import { billingApplication, moduleWithoutLogs } from '../application/billing-application.js';
import { UnsafeBillingModule } from '../unsafe/unsafe-billing.module.js';
import { UnsafeBillingService } from '../unsafe/unsafe-billing.service.js';
import { UnsafeTransfersService } from '../unsafe/unsafe-transfers.service.js';
import type { FaultPoints } from './fault-points.js';
import { MoneyMover } from './money-mover.js';
import { strikeAround } from './strike.js';
import type { Biller, DeskNews } from './worker-desk.js';

/** The settings that a worker process receives at startup. */
export interface WorkerSettings extends AppOptions {
  /** Settle under a bare TTL lock. */
  readonly unsafe: boolean;
}

export interface Booted {
  readonly app: INestApplicationContext;
  readonly biller: Biller;
}

/** Starts the Nest application of a worker. `onNews` receives the events of locks and records while it works. */
export async function boot(
  settings: WorkerSettings,
  faults: FaultPoints,
  onNews: (news: DeskNews) => void,
): Promise<Booted> {
  const onAcquired = (token: number, key: string): void => {
    if (key.startsWith('invoice:')) onNews({ type: 'acquired', key, token });
  };
  const builder = settings.unsafe
    ? moduleWithoutLogs({ imports: [UnsafeBillingModule.forRun(settings, onAcquired)] })
    : billingApplication({ ...settings, hasJobs: true }, { onEvent: onNews });
  const app = await (await builder.compile()).init();
  const asDelivery = strikeAround(app, faults, onNews);
  if (!settings.unsafe) {
    app.get(LockEvents).subscribe((event) => {
      if (event.type === 'acquired') onAcquired(event.token, event.key);
    });
  }
  const billing = app.get(settings.unsafe ? UnsafeBillingService : BillingService, { strict: false });
  const bank = app.get(settings.unsafe ? UnsafeTransfersService : TransfersService, { strict: false });
  const mover = new MoneyMover(billing, bank, (by) => onNews({ type: 'transfer-rejected', by }));
  const biller: Biller = {
    settle: (id) => asDelivery(() => mover.settle(id)),
    moveMoney: () => asDelivery(() => mover.moveMoney()),
  };
  return { app, biller };
}
