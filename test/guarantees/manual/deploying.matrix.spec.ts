// Runs the code of docs/production/deploying.md, and the command of docs/production/changes.md.

import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, IdempotencyService } from 'nestjs-distributed-lock';
import { redisIdempotencyStore } from 'nestjs-distributed-lock/redis';

import { Opened } from '../../support/opened.js';
import { runCommand, runSuggested } from '../../support/processes/command-line.js';
import { describeWithServers, startRedis } from '../../support/servers/index.js';
import { codeBelow, runCode } from './section-code.js';

const PAGE = 'docs/production/deploying.md';

function boot(env: Record<string, string>) {
  const forRoot = jest.fn(DistributedLockModule.forRoot);
  runCode(codeBelow(PAGE, 'Environments'), { process: { env }, DistributedLockModule: { forRoot } });
  return NestFactory.createApplicationContext(forRoot.mock.results[0]!.value, {
    logger: false,
    abortOnError: false,
  });
}

describe('the options of an environment', () => {
  it('boot with both variables', async () => {
    const app = await boot({ LOCK_STORE: 'memory:', LOCK_NAMESPACE: 'shop-staging' });
    await expect(app.close()).resolves.toBeUndefined();
  });

  it.each<[Record<string, string>, RegExp]>([
    [{ LOCK_STORE: 'memory:' }, /namespace is undefined/],
    [{ LOCK_STORE: 'memory:', LOCK_NAMESPACE: '' }, /namespace is empty/],
    [{ LOCK_NAMESPACE: 'shop' }, /No store is set/],
    [{}, /No store is set.*namespace is undefined/],
  ])('stop the boot with %j, and name the option', async (env, message) => {
    await expect(boot(env)).rejects.toThrow(message);
  });
});

describeWithServers(['redis'], 'the check before a method is deleted', () => {
  const opened = new Opened();
  afterEach(() => jest.restoreAllMocks());

  function check(env: Record<string, string>) {
    jest.replaceProperty(process, 'env', { ...process.env, ...env });
    return runSuggested(codeBelow('docs/production/changes.md', 'Unfinished calls'));
  }

  it.each(['the lock store', 'another store'])('lists a call in %s until it has finished', async (where) => {
    const start = async () => opened.server(await startRedis()).url;
    const LOCK_STORE = await start();
    const RECORD_STORE = where === 'the lock store' ? LOCK_STORE : await start();
    const namespace = 'shop-production';
    const store = redisIdempotencyStore({ url: RECORD_STORE, requirePersistence: false });
    const service = new IdempotencyService({ store, namespace });
    opened.atEnd(() => service.close());
    const pay = (charge: () => Promise<string>) =>
      service.runOnce('payment:42', {}, (attempt) =>
        attempt.step('charge', {}, charge, { onUnknown: 'rerun', keyTtlMs: Infinity }),
      );
    await expect(pay(() => Promise.reject(new Error('timeout')))).rejects.toMatchObject({
      outcome: 'unknown',
    });

    expect((await check({ LOCK_STORE, RECORD_STORE })).said).toContain('payment:42');
    expect(await check({ LOCK_STORE, RECORD_STORE: '' })).toMatchObject({ code: 2, said: '' });
    expect((await runCommand(['calls'], LOCK_STORE)).said).toContain(
      `Looked at ${LOCK_STORE}, without a namespace. Add --namespace and --idempotency-store`,
    );

    await pay(async () => 'ch_1');
    expect((await check({ LOCK_STORE, RECORD_STORE })).said).toContain('No call is unfinished.');
  });
});
