import 'reflect-metadata';

import { NestFactory } from '@nestjs/core';
import { didNotRun, LockEvents } from 'nestjs-distributed-lock';

import {
  exitWithParent,
  ownSettings,
  sendToParent,
} from '../../apps/demo-harness/src/processes/child-side.js';
import { describeFailure, rejecterOf } from '../../apps/demo-harness/src/worker/failure.js';
import type { Payment } from './account.entity.js';
import { faultPoints } from './cashiers.js';
import { cashierOf, WorkerModule } from './worker.module.js';
import type { PayResponse, FromWorker, ToWorker, WorkerOrder } from './messages.js';

// A process of the application: it makes the requested payments, as many at a time as there are requests.

const send = (message: FromWorker): Promise<void> => sendToParent(message);
const textOf = (error: unknown): string => (error instanceof Error ? String(error.stack) : String(error));

exitWithParent((error) => send({ kind: 'broken', reason: textOf(error) }));

/** A server may be away when the application boots: then it is started again, as any supervisor does. */
const EXIT_NOT_STARTED = 75;

const order = ownSettings<WorkerOrder>();
const app = await NestFactory.createApplicationContext(WorkerModule.for(order), {
  logger: false,
  abortOnError: false,
}).catch((error: unknown) => {
  if (describeFailure(error).permanent) throw error;
  process.exit(EXIT_NOT_STARTED);
});
if (!order.unsafe) {
  app.get(LockEvents).subscribe((event) => {
    if (event.type === 'idempotency-failed' && rejecterOf(event.cause))
      void send({ kind: 'stale-write-rejected' });
    if (event.type !== 'idempotency-claimed') return;
    void send({ kind: 'begun', paymentId: event.key.replace('payment:', ''), attempt: event.attempt });
  });
}

process.on('message', (message: ToWorker) => {
  if (message.kind === 'strike') return faultPoints.expect(message.fault);
  const { request, payment } = message;
  void pay(payment).then((response) => send({ kind: 'response', request, response }));
});
await send({ kind: 'ready' });

async function pay(payment: Payment): Promise<PayResponse> {
  try {
    return { kind: 'paid', receipt: await cashierOf(app, payment).pay(payment) };
  } catch (error) {
    return { kind: 'failed', didNotRun: didNotRun(error), ...describeFailure(error) };
  }
}
