import { Injectable, Logger, Module } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  type Attempt,
  CurrentAttempt,
  DistributedLockModule,
  type DistributedLockOptions,
  IdempotencyService,
  Idempotent,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { reportOn } from '../../../../libs/distributed-lock/src/operations/cli/audit.js';
import { Opened } from '../../../support/opened.js';
import { runCommand } from '../../../support/processes/command-line.js';
import { describeWithServers, startPostgres, startRedis } from '../../../support/servers/index.js';

const VOLATILE = 'STEPS_STORE_VOLATILE';
const NO_NAMESPACE = 'has steps and no namespace';

@Injectable()
class Billing {
  @Idempotent('payment:<id>')
  async pay(id: string, @CurrentAttempt() attempt?: Attempt) {
    return attempt!.step('charge', id, () => 'paid', { onUnknown: 'reject' });
  }
}

@Injectable()
class Mailer {
  @Idempotent('mail:<id>')
  async send(id: string) {
    return id;
  }
}

const opened = new Opened();
afterEach(() => jest.restoreAllMocks());

/** The codes of the boot's warnings, or else its error. */
async function boot(options: DistributedLockOptions, provider: typeof Billing | typeof Mailer = Billing) {
  const logged: string[] = [];
  jest.spyOn(Logger.prototype, 'warn').mockImplementation((line) => void logged.push(String(line)));
  const imports = [DistributedLockModule.forRoot(options)];
  const app = await Test.createTestingModule({ imports, providers: [provider] }).compile();
  opened.atEnd(() => app.close().catch(() => undefined));
  return app.init().then(
    () => logged.flatMap((line) => /^\[(STEPS_\w+)\]/.exec(line)?.[1] ?? []),
    ({ message }: Error) => message,
  );
}

describeWithServers(['redis', 'postgres'], 'an application with steps on Redis', () => {
  it('fails the boot until its records are in SQL', async () => {
    const [redis, postgres] = [opened.server(await startRedis()), opened.server(await startPostgres())];
    const options = { store: redis.url, namespace: 'shop' };
    expect(await boot(options)).toMatch(
      /STEPS_STORE_VOLATILE.*neither booked nor listed.*idempotency: \{ store:.*requirePersistence: false/,
    );
    expect(await boot({ ...options, idempotency: { store: postgres.url } })).toEqual([]);
  });

  it('boots with a warning if its store has requirePersistence: false', async () => {
    const { url } = opened.server(await startRedis());
    expect(await boot({ store: { url, requirePersistence: false }, namespace: 'shop' })).toEqual([VOLATILE]);
  });

  it('is found by the doctor, unlike one without steps', async () => {
    const redis = opened.server(await startRedis({ appendOnly: true }));
    const doctor = async (...more: string[]) =>
      (await runCommand(['doctor', '--store', redis.url, ...more])).said;
    expect(await boot({ store: redis.url }, Mailer)).toEqual([]);
    expect(await doctor()).toContain('all is well');
    await boot({ store: { url: redis.url, requirePersistence: false }, namespace: 'shop' });
    expect(await doctor()).toMatch(
      /^- Steps are stored in Redis.*neither booked nor listed.*idempotency: \{ store:/,
    );
    const postgres = opened.server(await startPostgres());
    expect(await doctor('--idempotency-store', postgres.url)).toContain('all is well');
  });
});

describe('an application with steps in memory', () => {
  const inMemory = { store: memoryStore, idempotency: { store: memoryIdempotencyStore } };
  const inEnvironment = (NODE_ENV: string) =>
    jest.replaceProperty(process, 'env', { ...process.env, NODE_ENV });

  it.each(['production', 'development', 'test'])(
    'fails the boot in %s without a namespace',
    async (environment) => {
      inEnvironment(environment);
      expect(await boot(inMemory)).toContain(NO_NAMESPACE);
    },
  );

  it.each([
    ['production', expect.stringContaining(VOLATILE)],
    ['development', []],
    ['test', []],
  ])('with a namespace fails the boot only in production: %s', async (environment, outcome) => {
    inEnvironment(environment);
    expect(await boot({ ...inMemory, namespace: 'shop' })).toEqual(outcome);
  });

  it('is shown by audit what fails its boot', async () => {
    @Module({ imports: [DistributedLockModule.forRoot({ store: 'memory:' })], providers: [Billing] })
    class Shop {}
    expect((await reportOn(Shop)).text).toContain(NO_NAMESPACE);
  });

  it('sends no step of runOnce() without a namespace', async () => {
    const calls = new IdempotencyService({ store: memoryIdempotencyStore() });
    const charge = jest.fn();
    await expect(
      calls.runOnce('payment:1', {}, ({ step }) => step('charge', {}, charge, { onUnknown: 'reject' })),
    ).rejects.toThrow(NO_NAMESPACE);
    expect([charge.mock.calls, await calls.runOnce('mail:1', {}, () => 'sent')]).toEqual([[], 'sent']);
  });

  it('needs no namespace under LockTesting', async () => {
    LockTesting.install();
    opened.atEnd(() => LockTesting.uninstall());
    expect(await new Billing().pay('1')).toBe('paid');
  });
});
