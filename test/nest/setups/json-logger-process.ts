// Causes one warning while its classes load, and one in NestFactory.create(). The argument says how it sets its logger.
import 'reflect-metadata';

import { Controller, Post, Res } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, Idempotent } from 'nestjs-distributed-lock';

@Controller()
@Idempotent()
class Downloads {
  @Post()
  send(@Res() response: { end(): void }) {
    response.end();
  }
}

const setup = process.argv[2];
const warn = (message: string) => console.log(JSON.stringify({ message }));
const logger = { log: () => undefined, warn, error: warn };
const imports = [DistributedLockModule.forRoot({ store: 'memory:' })];
if (setup !== 'no application') {
  const app = await NestFactory.create(
    { module: class App {}, imports, controllers: [Downloads] },
    { logger: setup === 'create()' ? logger : undefined, bufferLogs: setup === 'bufferLogs' },
  );
  app.useLogger(logger);
  await app.init();
  app.flushLogs();
  await app.close();
}
