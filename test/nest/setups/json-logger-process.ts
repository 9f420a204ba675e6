// Causes one warning before an application exists, and one in NestFactory.create(). The argument says how it sets its logger.
import 'reflect-metadata';

import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, memoryStore } from 'nestjs-distributed-lock';

import { warn as raise } from '../../../libs/distributed-lock/test/core-internals.js';

raise('MONGODB_DATABASE_UNNAMED', { server: 'localhost' });

const setup = process.argv[2];
const warn = (message: string) => console.log(JSON.stringify({ message }));
const logger = { log: () => undefined, warn, error: warn };
const imports = [DistributedLockModule.forRoot({ store: memoryStore() })];
if (setup !== 'no application') {
  const app = await NestFactory.create(
    { module: class App {}, imports },
    { logger: setup === 'create()' ? logger : undefined, bufferLogs: setup === 'bufferLogs' },
  );
  app.useLogger(logger);
  await app.init();
  app.flushLogs();
  await app.close();
}
