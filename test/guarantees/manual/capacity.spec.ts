// Runs the code of docs/production/capacity.md.
import { once } from 'node:events';
import type { ServerResponse } from 'node:http';
import { setImmediate as nextTurn } from 'node:timers/promises';

import { Controller, Param, Post, Res, UseInterceptors } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, Idempotent, Locked } from 'nestjs-distributed-lock';

import { deferred } from '../../support/deferred.js';
import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { boot } from '../load/application.js';
import { exportsOf } from '../payments/recipe-files.js';

const PAGE = 'docs/production/capacity.md';
const opened = new Opened();

it('runs a batch with limited concurrency, and books each item once if it is repeated', async () => {
  const { runBatch } = await exportsOf(PAGE);
  const booked: number[] = [];
  const failing = new Set([3, 50]);
  let [running, mostRunning] = [0, 0];
  class Loans {
    @Idempotent('fee:<id>')
    @Locked('loan:<id>')
    async book(id: number) {
      mostRunning = Math.max(mostRunning, ++running);
      await nextTurn();
      running -= 1;
      if (failing.delete(id)) throw new Error('deadlock');
      booked.push(id);
    }
  }
  const { service } = await boot(opened, Loans, { store: 'memory:' });
  const ids = Array.from({ length: 100 }, (_, id) => id);
  const run = () => runBatch(ids, 5, (id: number) => service.book(id));

  expect(await run()).toMatchObject([{ item: 3 }, { item: 50 }]);
  expect(await run()).toEqual([]);
  expect(await runBatch(ids, Infinity, (id: number) => service.book(id))).toEqual([]);
  await expect(runBatch(ids, NaN, run)).rejects.toThrow('concurrency must be at least 1');
  expect({ booked: booked.sort((a, b) => a - b), mostRunning }).toEqual({ booked: ids, mostRunning: 5 });
});

it('counts a request in flight until its handler has ended, even if its client has left', async () => {
  const { InFlightLimit } = await exportsOf(PAGE);
  const end = deferred();
  const closings: Promise<unknown>[] = [];
  @Controller()
  @UseInterceptors(new InFlightLimit(2))
  class Loans {
    @Post(':id')
    @Locked('loan:<id>')
    async book(@Param('id') id: string, @Res({ passthrough: true }) response: ServerResponse) {
      closings.push(once(response, 'close'));
      await end.promise;
      if (id === 'failing') throw new Error('deadlock');
    }
  }
  const imports = [DistributedLockModule.forRoot({ store: 'memory:' })];
  const app = await NestFactory.create(
    { module: class AppModule {}, imports, controllers: [Loans] },
    { logger: false, forceCloseConnections: true },
  );
  opened.atEnd(() => app.close());
  await app.listen(0, '127.0.0.1');
  const url = await app.getUrl();
  const post = (id: string, signal?: AbortSignal) =>
    fetch(`${url}/${id}`, { method: 'POST', signal }).then(
      ({ status }) => status,
      () => 'left',
    );

  const client = new AbortController();
  const admitted = [post('1', client.signal), post('failing')];
  await until('both handlers run', () => closings.length === 2);
  client.abort();
  await Promise.race(closings);
  const rejection = await fetch(`${url}/2`, { method: 'POST' });
  expect([rejection.status, await rejection.json()]).toEqual([503, { outcome: 'not-started' }]);

  end.resolve();
  expect(await Promise.all(admitted)).toEqual(['left', 500]);
  expect([await post('failing'), await post('2')]).toEqual([500, 201]);
});
