import { once } from 'node:events';

import { LockService } from 'nestjs-distributed-lock';

import { databaseAt } from '../../../support/store-places.js';
import { resultOf, type Methods } from './nested-app.js';
import { bootReplica, sampleOf, type Setup } from './real-replica.js';

/* Starts one call for each cell. They park until the process begins to drain. */

const setup = JSON.parse(process.argv[2]!) as Setup;
const app = await bootReplica(setup, await databaseAt(setup.database).initialize(), (): Promise<unknown> => {
  process.send!('parked');
  return once(app.get(LockService).runtime.lifecycle.closing, 'abort');
});
app.enableShutdownHooks();
process.once('disconnect', () => process.exit());
for (const { id } of sampleOf(setup))
  void resultOf(app.get<Methods>(id).outer()).then((result) => process.send!(result));
