import { Module } from '@nestjs/common';
import { LazyModuleLoader } from '@nestjs/core';
import { Test } from '@nestjs/testing';

import { IdempotencyService } from '../idempotency/index.js';
import { DistributedLockModule } from '../module/index.js';

class UpdateResult {
  affected = 1;
}

async function boot() {
  const counts = { inspected: 0 };
  const watched = new Proxy({}, { getOwnPropertyDescriptor: () => void (counts.inspected += 1) });
  const app = await Test.createTestingModule({
    imports: [DistributedLockModule.forRoot({ store: 'memory:' })],
    providers: [{ provide: 'watched', useValue: watched }],
  }).compile();
  await app.init();
  const run = (key: string, result: unknown) => app.get(IdempotencyService).runOnce(key, {}, () => result);
  return { app, counts, run };
}

describe('the search for the entities of a result', () => {
  it('inspects a provider once, however many results have an unknown class', async () => {
    const { app, counts, run } = await boot();
    counts.inspected = 0;
    for (const key of ['a', 'b', 'c']) await run(key, new UpdateResult());
    expect(counts.inspected).toBe(1);
    await app.close();
  });

  it('finds a DataSource that a lazy module is still creating during an earlier search', async () => {
    const { app, run } = await boot();
    class Invoice {}
    const metadata = {
      target: Invoice,
      tableNameWithoutPrefix: 'invoice',
      lazyRelations: [],
      allEmbeddeds: [],
    };
    const entityMetadatas = [{ ...metadata, create: () => new Invoice() }];
    const useFactory = async () => {
      await run('during', new UpdateResult());
      return { '@instanceof': Symbol.for('DataSource'), entityMetadatas };
    };
    @Module({ providers: [{ provide: 'reports', useFactory }] })
    class Reports {}
    await run('before', new UpdateResult());
    await app.get(LazyModuleLoader).load(() => Reports);
    await run('after', new Invoice());
    expect(await run('after', null)).toBeInstanceOf(Invoice);
    await app.close();
  });
});
