import 'reflect-metadata';

import { register } from 'prom-client';

import { exitWithParent, ownSettings, sendToParent } from '../processes/child-side.js';
import { boot, type Booted, type WorkerSettings } from './boot.js';
import { FaultPoints } from './fault-points.js';
import type { FromWorker, ToWorker } from './messages.js';
import { WorkerDesk } from './worker-desk.js';

/** sysexits.h: "temporary failure, the user is invited to retry". */
const EXIT_NOT_STARTED = 75;

const send = (message: FromWorker): Promise<void> => sendToParent(message);

exitWithParent((error) =>
  send({ kind: 'unhandled', message: error instanceof Error ? String(error.stack) : String(error) }),
);

const faults = new FaultPoints((fault) => send({ kind: 'struck', fault }));
const desk = new WorkerDesk(faults, send);

try {
  work(await boot(ownSettings<WorkerSettings>(), faults, (news) => desk.onEvent(news)));
} catch (error) {
  await send({ kind: 'not-started', reason: String(error) });
  process.exit(EXIT_NOT_STARTED);
}

function work({ app, biller }: Booted): void {
  process.on('message', (message: ToWorker) => {
    switch (message.kind) {
      case 'settle':
        return void desk.take(message.delivery, biller);
      case 'report-metrics':
        return void register.getMetricsAsJSON().then((metrics) => send({ kind: 'metrics', metrics }));
      case 'stop':
        return void app.close().finally(() => process.exit(0));
    }
  });
  void send({ kind: 'ready' });
}
