import 'reflect-metadata';

import { ConsoleLogger } from '@nestjs/common';

import type { AppOptions } from '../application/app-options.js';
import { billingApplication, moduleWithoutLogs } from '../application/billing-application.js';
import { exitWithParent, ownSettings, sendToParent } from '../processes/child-side.js';
import { UnsafePaymentsModule } from '../unsafe/unsafe-payments.module.js';

/** The settings that a replica receives at startup. */
export interface ReplicaSettings extends AppOptions {
  /** On the loopback; 0 takes a free one. */
  readonly port: number;
  /** Serve the same route without records, tokens and guards. */
  readonly unsafe: boolean;
}

/** What it says once it listens, or why it cannot. */
export type FromReplica =
  | { readonly kind: 'listening'; readonly address: string }
  | { readonly kind: 'not-started'; readonly reason: string }
  | { readonly kind: 'unhandled'; readonly message: string };

/** sysexits.h: "temporary failure, the user is invited to retry". */
const EXIT_NOT_STARTED = 75;

const send = (message: FromReplica): Promise<void> => sendToParent(message);

exitWithParent((error) => send({ kind: 'unhandled', message: String(error) }));
try {
  await send({ kind: 'listening', address: await serve(ownSettings<ReplicaSettings>()) });
} catch (error) {
  await send({ kind: 'not-started', reason: (error as Error).message });
  process.exit(EXIT_NOT_STARTED);
}

async function serve({ port, unsafe, ...options }: ReplicaSettings): Promise<string> {
  const builder = unsafe
    ? moduleWithoutLogs({ imports: [UnsafePaymentsModule.forRun(options)] })
    : billingApplication(options);
  const app = (await builder.compile()).createNestApplication();
  process.on('message', () => void app.close().finally(() => process.exit(0))); // the one message there is: stop
  await app.listen(port, '127.0.0.1');
  app.useLogger(new ConsoleLogger({ logLevels: ['warn', 'error'] })); // what goes wrong before is the parent's to report
  return app.getUrl();
}
