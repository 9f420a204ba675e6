// What the person on call reads in the log, and where its commands lead.
import { setImmediate as nextIteration } from 'node:timers/promises';

import { Controller, Injectable, Module, Param, Post, type INestApplication } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Redis } from 'ioredis';

import {
  type Attempt,
  CurrentAttempt,
  DistributedLockModule,
  type DistributedLockOptions,
  IdempotencyService,
  Idempotent,
  Locked,
} from 'nestjs-distributed-lock';
import { redisIdempotencyStore } from 'nestjs-distributed-lock/redis';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { eventually } from '../../support/eventually.js';
import { runCommand, runSuggested } from '../../support/processes/command-line.js';
import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';

class CardDeclined extends Error {}

@Injectable()
class Billing {
  readonly charge = jest.fn((): Promise<unknown> => Promise.reject(new Error('socket hang up')));
  readonly booked: unknown[] = [];

  @Idempotent('payment:<id>', { recover: true })
  async pay(id: string, @CurrentAttempt() attempt?: Attempt): Promise<void> {
    this.booked.push(await attempt!.step('charge', { id }, this.charge, { onUnknown: 'reject' }));
  }

  @Idempotent('refund:<id>', { recover: true })
  async refund(id: string, @CurrentAttempt() attempt?: Attempt): Promise<void> {
    const isStoredRefusal = (error: unknown) => error instanceof CardDeclined;
    await attempt!.step('refund', { id }, this.charge, {
      onUnknown: 'rerun',
      keyTtlMs: 3_600_000,
      isStoredRefusal,
    });
  }

  @Idempotent('note:<id>', { waitMs: 0 })
  async note(id: string): Promise<string> {
    return id;
  }

  @Locked('report:<id>', { waitMs: 0 })
  async report(id: string): Promise<string> {
    return id;
  }
}

@Controller()
class Routes {
  constructor(private readonly billing: Billing) {}

  @Post(':method/:id')
  call(@Param('method') method: 'pay' | 'refund' | 'note' | 'report', @Param('id') id: string) {
    return this.billing[method](id);
  }
}

describeWithServers(['redis'], 'The log of an application', () => {
  let redis: RedisServer;
  let admin: Redis;
  let app: INestApplication;
  let billing: Billing;
  let lines: string[];
  let namespace: string;
  let tests = 0;
  let timers: ManualClock;
  let commands: jest.SpyInstance;

  beforeAll(async () => {
    redis = await startRedis({ appendOnly: true });
    admin = new Redis(redis.url).on('error', () => undefined);
  });
  beforeEach(() => {
    commands = jest.spyOn(Redis.prototype, 'sendCommand');
  });
  afterEach(async () => {
    commands.mockRestore();
    await app.close();
  });
  afterAll(async () => {
    admin.disconnect();
    await redis.stop();
  });

  async function boot(options: DistributedLockOptions = {}) {
    namespace = `shop ${(tests += 1)}`;
    timers = new ManualClock();
    // Only the timers are manual. The log compares its own times with ages that Redis reports.
    const clock = {
      monotonicMs: () => performance.now(),
      wallMs: Date.now,
      schedule: timers.schedule.bind(timers),
    };
    @Module({
      imports: [
        DistributedLockModule.forRoot({
          store: { url: redis.url, requirePersistence: false },
          namespace,
          clock,
          ...options,
        }),
      ],
      controllers: [Routes],
      providers: [Billing],
    })
    class App {}
    lines = [];
    const at = (level: string) => (message: unknown) => void lines.push(`${level} ${String(message)}`);
    app = await NestFactory.create(App, { logger: { log: at('log'), warn: at('warn'), error: at('error') } });
    app.enableShutdownHooks();
    await app.listen(0, '127.0.0.1');
    billing = app.get(Billing);
    lines = [];
  }

  /** Waits until Redis has responded to all commands, and the application sends no more. */
  async function idle() {
    for (let seen = -1; seen < commands.mock.results.length;) {
      seen = commands.mock.results.length;
      await Promise.allSettled(commands.mock.results.map(({ value }) => value));
      for (let turn = 0; turn < 3; turn += 1) await nextIteration();
    }
  }
  /** Runs sweeps and polls. Each step is shorter than a command's timeout, and begins with no command in flight. */
  const advanceUntil = (expectation: () => void, beforeStep?: () => Promise<void>) =>
    eventually(async () => {
      await idle();
      await beforeStep?.();
      await timers.advance(2_000);
      await idle();
      expectation();
    });
  /** Redis measures the pause between two recoveries with its own clock. */
  async function skipRecoveryPauses() {
    for (const key of await admin.keys('*:due'))
      for (const id of await admin.zrangebyscore(key, 0, Date.now() * 1_000 + 60e6))
        await admin.zadd(key, 0, id);
  }
  const post = async (path: string) =>
    (await fetch(`${await app.getUrl()}/${path}`, { method: 'POST' })).status;
  const codes = () => lines.map((line) => /^\w+ \[\w+\]/.exec(line)?.[0] ?? line);
  const settle = async (condition: string, ...more: string[]) =>
    runSuggested(
      (await runSuggested(lines[0]!)).said.split(condition)[1]!,
      '--reason',
      'asked the bank',
      ...more,
    );

  it('has one error for a call that needs an operator, and then its settlement and its end', async () => {
    await boot();
    for (let i = 0; i < 5; i += 1) expect(await post('pay/GTC%2F1')).toBe(503);
    expect(lines).toEqual([
      expect.stringMatching(
        /^error \[CALL_UNFINISHED\] "payment:GTC\/1" of Billing.pay needs an operator at the step "charge".*Last error: Error: socket hang up\. /,
      ),
    ]);
    expect((await runSuggested(lines[0]!)).said).toMatch(/Last error +Error: socket hang up\n/);

    expect(await settle('If the step has happened', '--result', '"ch_1"')).toMatchObject({ code: 0 });
    await advanceUntil(() => expect(lines).toHaveLength(3));
    expect(lines.slice(1)).toEqual([
      'warn [CALL_SETTLED] An operator has changed "payment:GTC/1". The step "charge" counts as done. Reason: asked the bank',
      'log [CALL_FINISHED] "payment:GTC/1" is finished.',
    ]);
    expect(billing.booked).toEqual(['ch_1']);
  });

  it('has a settlement on the command line that no attempt follows', async () => {
    await boot();
    await post('pay/1');
    await settle('If the step has had no effect');
    await advanceUntil(() => expect(codes()).toEqual(['error [CALL_UNFINISHED]', 'warn [CALL_SETTLED]']));
  });

  it('has a settlement on the command line after a restart', async () => {
    await boot();
    await post('pay/1');
    await app.close();
    await settle('If the step has happened', '--result', '1');
    await boot({ namespace });
    await advanceUntil(() => expect(billing.booked).toEqual([1]));
    await advanceUntil(() => expect(codes()).toContain('log [CALL_FINISHED]'));
    expect(codes()).toEqual(['warn [CALL_SETTLED]', 'log [CALL_FINISHED]']);
  });

  it.each([
    ['a recovery', 'To let a recovery try now', () => Promise.resolve()],
    ["a client's retry", 'To let a recovery try now', () => post('pay/1')],
    ['a new call', 'If the step has had no effect', () => post('pay/1')],
  ])('has a settlement on the command line before the alarm of %s', async (_, condition, retry) => {
    await boot();
    await post('pay/1');
    await settle(condition);
    await retry();
    await advanceUntil(() => expect(lines).toHaveLength(3));
    expect(codes()).toEqual(['error [CALL_UNFINISHED]', 'warn [CALL_SETTLED]', 'error [CALL_UNFINISHED]']);
  });

  it('has a new alarm when a settled call fails again', async () => {
    await boot();
    await post('pay/1');
    await app.get(IdempotencyService).resolveStep('payment:1', 'charge', 'no-effect');
    await post('pay/1');
    expect(codes()).toEqual(['error [CALL_UNFINISHED]', 'log [CALL_SETTLED]', 'error [CALL_UNFINISHED]']);
  });

  it.each([
    ['a result', () => Promise.resolve('re_1'), 'is finished.'],
    [
      'a refusal',
      () => Promise.reject(new CardDeclined('closed')),
      'is finished, and has failed: Error: closed.',
    ],
  ])('has one line for each state of a call that recoveries bring to %s', async (_, response, ending) => {
    await boot();
    await post('refund/1');
    await advanceUntil(() => expect(billing.charge.mock.calls.length).toBeGreaterThan(2), skipRecoveryPauses);
    billing.charge.mockImplementation(response);
    await advanceUntil(
      () => expect(lines.at(-1)).toBe(`log [CALL_FINISHED] "refund:1" ${ending}`),
      skipRecoveryPauses,
    );
    expect(codes()).toEqual(['warn [CALL_PENDING]', 'warn [RECOVERY_FAILED]', 'log [CALL_FINISHED]']);
    expect(lines.slice(0, 2)).toEqual(Array(2).fill(expect.stringContaining(': Error: socket hang up. ')));
  });

  it('has a command that finds records on another server, with a key prefix, a tenant and a password', async () => {
    await admin.call('ACL', 'SETUSER', 'app', 'on', '>s3cret', '~*', '&*', '+@all');
    const url = (process.env['RECORDS_URL'] = `${redis.url.replace('//', '//app:s3cret@')}/3`);
    await boot({
      store: { url: redis.url, keyPrefix: 'locks:' },
      tenant: () => 'acme',
      idempotency: {
        store: { url, keyPrefix: 'records:', requirePersistence: false },
        enterTenant: (_, run) => run(),
      },
    });
    await post('pay/1');
    const { said } = await runSuggested(lines[0]!);
    expect(lines[0] + said).not.toContain('s3cret');
    expect(await settle('If the step has happened', '--result', '1')).toMatchObject({ code: 0 });
    await advanceUntil(() => expect(billing.booked).toEqual([1]));
  });

  it.each([
    [
      'a password that no variable has',
      () => ({ url: `${redis.url.replace('//', '//app:s3cret@')}/4`, requirePersistence: false }),
      /is masked/,
    ],
    [
      'a store object',
      () => redisIdempotencyStore({ url: `${redis.url}/4`, requirePersistence: false }),
      /--idempotency-store is empty/,
    ],
  ])('has a command that gives no all-clear for %s', async (_, store, complaint) => {
    await admin.call('ACL', 'SETUSER', 'app', 'on', '>s3cret', '~*', '&*', '+@all');
    await boot({ idempotency: { store: store() } });
    await post('pay/1');
    expect(await runSuggested(lines[0]!)).toEqual({
      code: 2,
      said: '',
      complained: expect.stringMatching(complaint),
    });
  });

  it.each([['calls'], ['calls', 'payment'], ['ls'], ['show', 'payment:1']])(
    'is not contradicted by %s without the namespace, which says where it has looked',
    async (...args) => {
      await boot();
      await post('pay/1');
      expect((await runCommand(args, redis.url)).said).toContain(
        `Looked at ${redis.url}, without a namespace. Add --namespace`,
      );
    },
  );

  it('leads to its call by a whole line, and by a part of the key', async () => {
    await boot();
    await post('pay/GTC%2F1');
    const find = async (...args: string[]) =>
      (await runCommand([...args, '--namespace', namespace], redis.url)).said;
    expect(await find('show', JSON.stringify({ message: lines[0] }))).toMatch(
      /^The call "payment:GTC\/1" is unfinished/,
    );
    expect(await find('calls', 'gtc/')).toMatch(/payment:GTC\/1 +Billing.pay +charge +needs an operator/);
  });

  it('can be followed by a Redis user without the permissions for steps', async () => {
    await admin.call('ACL', 'SETUSER', 'old', 'on', '>s3cret', '~*', '&*', '+@all', '-@sortedset');
    const store = redis.url.replace('//', '//old:s3cret@');
    await boot();
    const [show, calls] = [
      await runCommand(['show', 'payment:1'], store),
      await runCommand(['calls'], store),
    ];
    expect(show).toMatchObject({
      code: 0,
      said: expect.stringContaining('No call has a record under this key.'),
    });
    expect(calls).toMatchObject({
      code: 0,
      said: expect.stringMatching(/^No call has stopped, and none with steps can be listed\./),
    });
  });

  it('can be followed by a scan whose scripts each name a key, as serverless offers require', async () => {
    await admin.flushall(); // A scan also finds the records of earlier tests, in any namespace.
    await boot();
    const lost = Object.assign(new Error('lost'), { outcome: 'unknown' });
    await expect(
      app.get(IdempotencyService).runOnce('payout:1', {}, () => Promise.reject(lost)),
    ).rejects.toBe(lost);
    const monitor = await admin.monitor();
    const sent: string[][] = [];
    monitor.on('monitor', (_, words: string[]) => sent.push(words));
    const { said } = await runCommand(['calls', '--scan'], redis.url);
    await admin.echo('end');
    await eventually(() => expect(sent).toContainEqual(['echo', 'end']));
    monitor.disconnect();
    expect(said).toMatch(/^UNKNOWN +METHOD\n1 +payout:…\n/);
    expect(sent.filter(([command, , keys]) => /^eval/i.test(command!) && keys === '0')).toEqual([]);
  });

  it.each([
    ['report', 'The lock store "default"'],
    ['note', 'The idempotency store (redis)'],
  ])(
    'has one line for an outage that fails 100 requests to %s, and one for its end',
    async (method, store) => {
      await boot({ clock: undefined, defaults: { outageWaitMs: 0 } }); // the requests have to time out, and soon
      await redis.kill();
      const statuses: number[] = [];
      for (let round = 0; round < 2; round += 1)
        statuses.push(...(await Promise.all(Array.from({ length: 50 }, (_, i) => post(`${method}/${i}`)))));
      await redis.start();
      expect(new Set(statuses)).toEqual(new Set([503]));
      const ofStore = () => lines.filter((line) => line.includes(store));
      await eventually(() => expect(ofStore().at(-1)).toContain('STORE_AVAILABLE'));
      expect(ofStore()).toEqual([
        expect.stringMatching(/^error \[STORE_UNAVAILABLE\] .* is unavailable: \S/),
        expect.stringMatching(/^log \[STORE_AVAILABLE\] .* responds again after .*failed requests: 100\)\.$/),
      ]);
      expect(lines.length).toBeLessThanOrEqual(4); // The sweeps find the idempotency store unavailable, too.
      expect(await post(`${method}/new`)).toBe(201);
    },
    240_000,
  );
});
