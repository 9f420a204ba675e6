// Sends payloads of 20 MB to its own routes, and prints the statuses. Its spec gives it a small heap.
import 'reflect-metadata';

import { Body, Controller, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import type { NestExpressApplication } from '@nestjs/platform-express';
import {
  CurrentAttempt,
  DistributedLockModule,
  fingerprintOf,
  Idempotent,
  type Attempt,
} from 'nestjs-distributed-lock';

const row = (i: number) => ({
  sku: `sku-${i}`,
  quantity: i % 9,
  tags: ['new'],
  price: { amount: 1999, currency: 'EUR' },
});
const rows = () => Array.from({ length: 230_000 }, (_, i) => row(i));
const joined = (length: number, item: (i: number) => string) =>
  Array.from({ length }, (_, i) => item(i)).join();

@Controller()
class Routes {
  @Post('import')
  @Idempotent()
  async import() {}

  @Post('import/:id')
  @Idempotent('import:<id>')
  async importOne(@Param('id') id: string) {
    return id;
  }

  @Post('export')
  @Idempotent()
  async export() {
    return rows();
  }

  @Post('forward')
  @Idempotent()
  async forward(@Body() body: object, @CurrentAttempt() attempt: Attempt) {
    await attempt.step('forward', body, () => body, { onUnknown: 'reject' });
  }
}

const encryption = {
  encrypt: (text: string) => Buffer.from(text).toString('base64'),
  decrypt: (text: string) => Buffer.from(text, 'base64').toString(),
};
const imports = [
  DistributedLockModule.forRoot({
    store: 'memory:',
    namespace: 'test',
    idempotency: { caller: 'anybody', encryption },
  }),
];
const app = await NestFactory.create<NestExpressApplication>(
  { module: class Shop {}, imports, controllers: [Routes] },
  { logger: false, bodyParser: false },
);
await app.useBodyParser('json', { limit: '50mb' }).listen(0, '127.0.0.1');

async function post(name: string, path: string, json: () => string) {
  const headers = { 'Content-Type': 'application/json', 'Idempotency-Key': name, Connection: 'close' };
  const response = await fetch(`${await app.getUrl()}/${path}`, {
    method: 'POST',
    headers,
    body: Buffer.from(json()),
  });
  await response.arrayBuffer();
  console.log(`${name}: ${response.status}`);
}

await post('rows', 'import', () => JSON.stringify(rows()));
await post('many keys', 'import', () => `{${joined(1_000_000, (i) => `"key-${i}":${i}`)}}`);
await post(
  'many open arrays',
  'import',
  () => `${`[${'1234,'.repeat(100)}`.repeat(40_000)}0${']'.repeat(40_000)}`,
);
await post(
  'deep objects',
  'import',
  () => `[${joined(30, () => `${'{"a-nested-key":'.repeat(40_000)}0${'}'.repeat(40_000)}`)}]`,
);
await post('business key', 'import/a', () => '[]');
await post('business key with other data', 'import/a', () => JSON.stringify(rows()));
await post('encrypted response', 'export', () => '{}');
await post('input and result of a step', 'forward', () => JSON.stringify(rows()));
await app.close();

// Each has more JSON than the heap could hold.
for (const part of [Array.from({ length: 100 }, (_, i) => row(i)), 'x'.repeat(9_000)])
  console.log(`shared ${typeof part}: ${fingerprintOf(Array(35_000).fill(part)).length}`);
