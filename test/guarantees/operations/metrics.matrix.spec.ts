import { Global, Injectable, Logger, Module, type DynamicModule } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { context, metrics, trace } from '@opentelemetry/api';
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks';
import {
  AggregationTemporality,
  InMemoryMetricExporter,
  MeterProvider,
  PeriodicExportingMetricReader,
} from '@opentelemetry/sdk-metrics';
import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider } from '@opentelemetry/sdk-trace';
import { register, Registry } from 'prom-client';
import { DataSource } from 'typeorm';

import {
  DistributedLockModule,
  IdempotencyService,
  LeaderElection,
  LockConfigInvalidError,
  Locked,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
  ScheduledJobs,
  type Lease,
} from 'nestjs-distributed-lock';
import { LockMetricsModule, type LockMetricsOptions } from 'nestjs-distributed-lock/metrics';
import { LockTesting, ManualClock } from 'nestjs-distributed-lock/testing';
import {
  DistributedLockTypeOrmModule,
  insertOnce,
  withExpectedLockToken,
  type GuardOptions,
} from 'nestjs-distributed-lock/typeorm';

import { METRIC_NAMES } from '../../../scripts/generated/metrics.js';
import { describeOnDatabases } from '../../support/databases.js';
import { eventually } from '../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import {
  describeWithServers,
  startProxy,
  startRedis,
  type RedisServer,
  type TcpProxy,
} from '../../support/servers/index.js';
import { redisCommand } from '../../support/servers/redis-command.js';
import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';

@Injectable()
class Billing {
  @Locked('invoice:<id>', { onBusy: 'skip' })
  async settle(id: string): Promise<string | undefined> {
    return id;
  }
}

const ends: (() => Promise<unknown>)[] = [];
afterEach(async () => {
  await LockTesting.reset();
  for (const end of ends.splice(0).reverse()) await end();
});

async function boot(
  options?: LockMetricsOptions,
  imports: readonly DynamicModule[] = [],
  locking = LockTesting.module(),
) {
  const app = await Test.createTestingModule({
    imports: [locking, LockMetricsModule.forRoot(options), ...imports],
    providers: [Billing],
  }).compile();
  ends.push(() => app.close());
  await app.init();
  return { app, locks: app.get(LockService), billing: app.get(Billing) };
}

type Values = Record<string, number>;

/** The metrics that any test of this file has seen above 0. */
const emitted = new Set<string>();

async function scrape(registry: Registry): Promise<string> {
  const text = await registry.metrics();
  for (const [, name = '', value] of text.matchAll(/^(\w+)(?:\{.*\})? (\S+)$/gm))
    if (Number(value) > 0) emitted.add(name.replace(/_count$/, ''));
  return text;
}

/** Counters, gauges, and the number of observations of each histogram. */
async function valuesOf(registry: Registry): Promise<Values> {
  const values: Values = {};
  for (const line of (await scrape(registry)).split('\n')) {
    const [, series = '', value] = /^(\w[^#]*) (\S+)$/.exec(line) ?? [];
    if (series && !/_(bucket|sum|seconds_total)\{|oldest_|unfinished_/.test(series))
      values[series] = Number(value);
  }
  return values;
}

/** The value of a duration metric for the lock `invoice:<id>`, in seconds. */
async function secondsIn(registry: Registry, name: string): Promise<number> {
  const [, seconds] = new RegExp(`^${name}\\{${LOCK}\\} (\\S+)$`, 'm').exec(await scrape(registry)) ?? [];
  return Number(seconds);
}

async function changesOf(registry: Registry, work: () => Promise<unknown>): Promise<Values> {
  const before = await valuesOf(registry);
  await work();
  const changes = Object.entries(await valuesOf(registry)).map(
    ([series, value]) => [series, value - (before[series] ?? 0)] as const,
  );
  return Object.fromEntries(changes.filter(([, change]) => change !== 0));
}

const LOCK = 'store="default",template="invoice:<id>"';
const acquired = (outcome: string): string =>
  `distributed_lock_acquire_duration_seconds_count{${LOCK},outcome="${outcome}"}`;
const invoice = { key: 'invoice:42', template: 'invoice:<id>' };

describe('the metrics of locks', () => {
  let registry: Registry;
  let app: Awaited<ReturnType<typeof boot>>;

  beforeEach(async () => {
    registry = new Registry();
    app = await boot({ registry });
  });

  async function bootOnManualClock() {
    const clock = new ManualClock();
    registry = new Registry();
    const { locks } = await boot({ registry }, [], LockTesting.module({ clock }));
    return { clock, locks };
  }

  it('count a lock that was acquired and released once each', async () => {
    expect(await changesOf(registry, () => app.billing.settle('42'))).toEqual({
      [acquired('acquired')]: 1,
      [`distributed_lock_hold_duration_seconds_count{${LOCK},ending="released"}`]: 1,
    });
  });

  it('count a scheduled run that was missed', async () => {
    const onTick = app.app.get(ScheduledJobs).oncePerTick('report', () => undefined, { everyMs: 60_000 });
    jest.spyOn(app.locks, 'acquire').mockRejectedValueOnce(new LockConfigInvalidError('no permission'));
    expect(await changesOf(registry, onTick)).toEqual({
      'distributed_lock_ticks_missed_total{store="default",template="report (job)",reason="not-started"}': 1,
      'distributed_lock_ticks_since_success{scheduled_job="report"}': 1,
    });
  });

  it('show a paused job, until a reset ends the pause', async () => {
    const jobs = app.app.get(ScheduledJobs);
    const work = jest.fn();
    const onTick = jobs.oncePerTick('sync', work, { everyMs: 60_000 });
    expect(await changesOf(registry, () => jobs.pause('sync'))).toEqual({
      'distributed_lock_job_paused{scheduled_job="sync"}': 1,
    });
    await onTick();
    expect(work).not.toHaveBeenCalled();
    await LockTesting.reset();
    expect((await jobs.list())[0]).not.toHaveProperty('paused');
  });

  it('show the locks of @Locked methods with 0 from the boot on', async () => {
    const values = await valuesOf(registry);
    expect(values[acquired('acquired')]).toBe(0);
    expect(values[`distributed_lock_held{${LOCK}}`]).toBe(0);
    expect(values[`distributed_lock_leases_lost_total{${LOCK},reason="taken-over"}`]).toBe(0);
  });

  it('count a wait that timed out, and a caller that gave up, and show who waits meanwhile', async () => {
    const { clock, locks } = await bootOnManualClock();
    const free = await LockTesting.holdElsewhere('invoice:42');
    const timedOut = () =>
      Promise.all([
        expect(locks.acquire(invoice, { waitMs: 300 })).rejects.toMatchObject({ code: 'LOCK_TIMEOUT' }),
        clock.advance(300),
      ]);
    const waits = `distributed_lock_waits_total{${LOCK}}`;
    expect(await changesOf(registry, timedOut)).toEqual({ [waits]: 1, [acquired('LOCK_TIMEOUT')]: 1 });

    const caller = new AbortController();
    let waiting: Promise<unknown> | undefined;
    const wait = async (): Promise<void> => {
      waiting = locks.acquire(invoice, { waitMs: 60_000, signal: caller.signal });
      waiting.catch(() => undefined);
      await clock.advance(50);
    };
    const now = `distributed_lock_waiting{${LOCK}}`;
    expect(await changesOf(registry, wait)).toEqual({ [waits]: 1, [now]: 1 });
    const giveUp = async (): Promise<void> => {
      caller.abort(new Error('the customer has left'));
      await expect(waiting).rejects.toThrow('the customer has left');
    };
    expect(await changesOf(registry, giveUp)).toEqual({ [now]: -1, [acquired('gave-up')]: 1 });
    await free();
  });

  it('add up how long calls waited for a lock that another one held, however many wait', async () => {
    const { clock, locks } = await bootOnManualClock();
    const free = await LockTesting.holdElsewhere('invoice:42');
    const waits = [1, 2, 3].map(() => locks.acquire(invoice, { waitMs: 300 }).catch(() => undefined));
    await Promise.all([...waits, clock.advance(300)]);
    expect(await secondsIn(registry, 'distributed_lock_awaited_seconds_total')).toBe(0.3);
    await free();
  });

  it('show for how long the oldest lock is held, and the first call waits, however many there are', async () => {
    const { clock, locks } = await bootOnManualClock();
    const leases: Lease[] = [];
    const waits: Promise<Lease>[] = [];
    for (const key of ['invoice:1', 'invoice:2']) {
      leases.push(await locks.acquire({ ...invoice, key }));
      await clock.advance(100);
      waits.push(locks.acquire({ ...invoice, key }, { waitMs: 60_000 }));
      await clock.advance(200);
    }
    expect(await secondsIn(registry, 'distributed_lock_oldest_hold_seconds')).toBe(0.6);
    expect(await secondsIn(registry, 'distributed_lock_oldest_wait_seconds')).toBe(0.5);
    for (const lease of leases) await lease.release();
    for (const lease of await Promise.all(waits)) await lease.release();
    expect(await secondsIn(registry, 'distributed_lock_oldest_hold_seconds')).toBe(0);
    expect(await secondsIn(registry, 'distributed_lock_oldest_wait_seconds')).toBe(0);
  });

  it('show who leads, and do not take a role for a lock that is held for too long', async () => {
    const elections = app.app.get(LeaderElection);
    elections.lead(
      'price-feed',
      ({ signal }) => new Promise((resolve) => signal.addEventListener('abort', resolve)),
    );
    await eventually(() => expect(elections.status('price-feed')?.state).toBe('leading'));
    const values = await valuesOf(registry);
    expect(values['leader_election_is_leader{role="price-feed"}']).toBe(1);
    expect(values['leader_election_term{role="price-feed"}']).toBe(elections.status('price-feed')?.term);
    expect(values['leader_election_transitions_total{role="price-feed",to="leader"}']).toBe(1);
    expect(Object.keys(values).filter((series) => /^distributed_lock_held.*price-feed/.test(series))).toEqual(
      [],
    );
  });

  it('count a call that was skipped', async () => {
    const free = await LockTesting.holdElsewhere('invoice:42');
    expect(await changesOf(registry, () => app.billing.settle('42'))).toEqual({
      [acquired('LOCK_TIMEOUT')]: 1,
      [`distributed_lock_skipped_total{${LOCK}}`]: 1,
    });
    await free();
  });

  it('count a lost lease, and no longer show it as held', async () => {
    const { clock, locks } = await bootOnManualClock();
    const lease = await locks.acquire(invoice, { maxHoldMs: 500 });
    expect((await valuesOf(registry))[`distributed_lock_held{${LOCK}}`]).toBe(1);
    const lost = async (): Promise<void> => {
      const { signal } = lease;
      await clock.advance(500);
      expect(signal.aborted).toBe(true);
    };
    expect(await changesOf(registry, lost)).toEqual({
      [`distributed_lock_held{${LOCK}}`]: -1,
      [`distributed_lock_hold_duration_seconds_count{${LOCK},ending="lost"}`]: 1,
      [`distributed_lock_leases_lost_total{${LOCK},reason="max-hold"}`]: 1,
    });
    expect(await changesOf(registry, () => lease.release())).toEqual({});
  });

  it('count a forced release', async () => {
    const { token } = await app.locks.acquire(invoice);
    const force = (): Promise<unknown> => app.locks.forceRelease(invoice, { token, reason: 'it hangs' });
    expect(await changesOf(registry, force)).toMatchObject({
      [`distributed_lock_forced_releases_total{${LOCK}}`]: 1,
      [`distributed_lock_leases_lost_total{${LOCK},reason="released-by-hand"}`]: 1,
    });
  });

  it('count a repeated idempotent call once, and a repair', async () => {
    const idempotency = app.app.get(IdempotencyService);
    const pay = (): Promise<unknown> => idempotency.runOnce('payment:7', {}, async () => 'paid');
    const of = (name: string, labels = ''): string => `${name}{template="payment:…"${labels}}`;
    expect(await changesOf(registry, pay)).toEqual({
      [of('idempotency_calls_total', ',outcome="first"')]: 1,
      [of('idempotency_call_duration_seconds_count')]: 1,
    });
    expect(await changesOf(registry, pay)).toEqual({
      [of('idempotency_calls_total', ',outcome="replayed"')]: 1,
      [of('idempotency_wait_duration_seconds_count', ',outcome="replayed"')]: 1,
    });
    expect(await changesOf(registry, () => idempotency.forget('payment:7'))).toEqual({
      [of('idempotency_repairs_total', ',by="forget"')]: 1,
    });
  });

  it('count locks that are taken in the opposite order once for each pair of templates', async () => {
    const opposite = (): Promise<unknown> =>
      app.locks.withLock(invoice, () => app.locks.withLock('account:7', () => undefined));
    expect(await changesOf(registry, opposite)).toMatchObject({
      'distributed_lock_order_inversions_total{template="account:…",held_template="invoice:<id>"}': 1,
    });
  });

  it('have at most 200 templates, whatever the keys are', async () => {
    const { locks } = await boot({ registry }, [], DistributedLockModule.forRoot({ store: 'memory:' }));
    for (let i = 0; i < 2_000; i += 500)
      await Promise.all(
        Array.from({ length: 500 }, (_, n) => locks.withLock(`key-${i + n}`, () => undefined)),
      );
    const series = Object.keys(await valuesOf(registry));
    const templates = new Set(series.flatMap((one) => /[{,]template="([^"]*)"/.exec(one)?.[1] ?? []));
    expect(templates.size).toBe(200);
    expect(templates).toContain('other');
    const values = await valuesOf(registry);
    const counted = series.filter((one) => /^distributed_lock_acquire.*"acquired"/.test(one));
    expect(counted.reduce((sum, one) => sum + (values[one] ?? 0), 0)).toBe(2_000);
  });

  it('harm no lock when the registry throws', async () => {
    const broken = {
      getSingleMetric: () => undefined,
      registerMetric: () => {
        throw new Error('the registry is full');
      },
    };
    const logged = jest.spyOn(Logger.prototype, 'error').mockImplementation();
    ends.push(async () => logged.mockRestore());
    const { billing } = await boot({ registry: broken });
    await expect(billing.settle('42')).resolves.toBe('42');
    expect(warningsIn(logged, 'METRICS_INCOMPLETE')).toHaveLength(1);
  });
});

describeWithServers(['redis'], 'the metrics of a process that Redis does not respond to', () => {
  let redis: RedisServer;
  let way: TcpProxy;
  let ofStuck: Registry;
  let stuck: Awaited<ReturnType<typeof boot>>;

  beforeAll(async () => {
    redis = await startRedis();
  });
  afterAll(() => redis.stop());

  beforeEach(async () => {
    way = await startProxy(redis.port);
    ends.push(() => way.stop());
    ofStuck = new Registry();
    stuck = await bootAt(way.port, ofStuck);
    ends.push(() => way.heal());
  });

  const bootAt = (port: number, registry: Registry) =>
    boot(
      { registry },
      [],
      DistributedLockModule.forRoot({ store: `redis://127.0.0.1:${port}`, shutdownGraceMs: 0 }),
    );
  const of = (name: string, labels: string): string => `${name}{template="payment:…",${labels}}`;
  const resumeRedis = async (): Promise<void> => {
    await way.heal();
    await eventually(() => stuck.app.get(IdempotencyService).inspect('payment:5'));
  };

  it('count a renewal of a lock without a response, and the doubt that follows, and the next renewal', async () => {
    const lease = await stuck.locks.acquire(invoice);
    const missRenewal = (): Promise<void> => {
      way.cut();
      return expect(lease.extend(60_000)).rejects.toMatchObject({ code: 'LEASE_UNCERTAIN' });
    };
    expect(await changesOf(ofStuck, missRenewal)).toEqual({
      [`distributed_lock_leases_uncertain_total{${LOCK},doubt="unanswered"}`]: 1,
      'distributed_lock_store_errors_total{store="default",operation="renew"}': 1,
      'idempotency_search_incomplete{store="redis"}': 1,
    });
    await resumeRedis();
    await eventually(async () =>
      expect(await valuesOf(ofStuck)).toMatchObject({ 'idempotency_search_incomplete{store="redis"}': 0 }),
    );
    expect(await changesOf(ofStuck, () => lease.extend(60_000))).toEqual({
      'distributed_lock_renewal_delay_seconds_count{store="default"}': 1,
    });
    await lease.release();
  });

  it.each(['renew', 'settle'])('count an idempotent call whose step "%s" got no response', async (step) => {
    const idempotency = stuck.app.get(IdempotencyService);
    let failures = 0; // a retry that precedes the reconnect fails too, and is counted
    const hasTimedOut = new Promise<void>((resolve) => {
      idempotency.subscribe(({ type }) => {
        if (type === 'store-unanswered' && ++failures === 1) void resumeRedis().then(resolve);
      });
    });
    const pay = (): Promise<string> =>
      idempotency.runOnce('payment:5', { leaseMs: 9_000 }, async () => {
        way.cut();
        if (step === 'renew') await hasTimedOut;
        return 'paid';
      });
    const payAndSettle = async (): Promise<void> => {
      await pay();
      await hasTimedOut;
      await eventually(async () => expect((await idempotency.inspect('payment:5'))?.state).toBe('done'));
    };
    expect(await changesOf(ofStuck, payAndSettle)).toEqual({
      [of('idempotency_calls_total', 'outcome="first"')]: 1,
      'idempotency_call_duration_seconds_count{template="payment:…"}': 1,
      [of('idempotency_store_errors_total', `step="${step}"`)]: failures,
    });
    await idempotency.forget('payment:5');
  });

  it('count what becomes of idempotent calls in trouble, and of those that come after a crash', async () => {
    const ofOther = new Registry();
    const other = (await bootAt(redis.port, ofOther)).app.get(IdempotencyService);
    const fails = (key: string, options: object, code: string) => () =>
      expect(other.runOnce(key, options, () => Promise.reject(new Error('broken')))).rejects.toMatchObject(
        code === '' ? { message: 'broken' } : { code },
      );

    expect(await changesOf(ofOther, fails('payment:1', {}, ''))).toEqual({
      [of('idempotency_calls_total', 'outcome="first"')]: 1,
      [of('idempotency_failures_total', 'ending="freed"')]: 1,
    });
    await other.runOnce('payment:2', { fingerprint: 'one' }, () => Promise.resolve('paid'));
    const reused = fails('payment:2', { fingerprint: 'other' }, 'IDEMPOTENCY_KEY_REUSED');
    expect(await changesOf(ofOther, reused)).toEqual({
      [of('idempotency_calls_total', 'outcome="key-reused"')]: 1,
    });

    // Simulate a crash: the process keeps running, but its proxy is frozen below, so Redis receives nothing from it.
    const hangs = new Promise((resolve) => ends.push(async () => resolve('too late')));
    const work = jest.fn(() => hangs);
    for (const key of ['payment:3', 'payment:4'])
      void stuck.app
        .get(IdempotencyService)
        .runOnce(key, { leaseMs: 2_000 }, work)
        .catch(() => undefined);
    // Wait until both calls are running, not just until Redis shows their claims. If the proxy froze while it still
    // held a claim's response, that call would have no lease to lose.
    await eventually(() => expect(work).toHaveBeenCalledTimes(2));
    expect((await other.inspect('payment:4'))?.state).toBe('running');
    way.freeze();
    const meanwhile = fails('payment:3', { waitMs: 0 }, 'IDEMPOTENCY_IN_PROGRESS');
    expect(await changesOf(ofOther, meanwhile)).toMatchObject({
      [of('idempotency_calls_total', 'outcome="in-progress"')]: 1,
    });
    await eventually(async () =>
      expect(await valuesOf(ofStuck)).toMatchObject({
        [of('idempotency_leases_lost_total', 'reason="expired"')]: 2,
      }),
    );
    const rerun = fails('payment:3', { onCrash: 'rerun' }, '');
    expect(await changesOf(ofOther, rerun)).toMatchObject({
      [of('idempotency_calls_total', 'outcome="taken-over"')]: 1,
    });
    const unknown = fails('payment:4', { onCrash: 'reject' }, 'IDEMPOTENCY_OUTCOME_UNKNOWN');
    expect(await changesOf(ofOther, unknown)).toEqual({
      [of('idempotency_calls_total', 'outcome="outcome-unknown"')]: 1,
    });
  });
});

describeWithServers(['redis'], 'the metrics of a Redis that has lost its records', () => {
  it('count the loss', async () => {
    const redis = await startRedis();
    ends.push(() => redis.stop());
    const registry = new Registry();
    const { app } = await boot({ registry }, [], DistributedLockModule.forRoot({ store: redis.url }));
    const pay = () => app.get(IdempotencyService).runOnce('payment:5', {}, () => 'paid');
    await pay();
    await redisCommand(redis.port, 'FLUSHDB');
    expect(await changesOf(registry, pay)).toMatchObject({
      'idempotency_record_losses_total{store="redis"}': 1,
    });
  });
});

describe('LockMetricsModule', () => {
  it('uses the default registry, which several applications of a process may share', async () => {
    ends.push(async () => register.clear());
    const [one, two] = [await boot(), await boot()];
    const leases: Lease[] = [];
    const both = async (): Promise<void> => {
      for (const { locks } of [one, two]) leases.push(await locks.acquire(invoice));
    };
    expect(await changesOf(register, both)).toEqual({
      [acquired('acquired')]: 2,
      [`distributed_lock_held{${LOCK}}`]: 2,
    });
    await leases[1]?.release();
    await two.app.close();
    expect((await valuesOf(register))[`distributed_lock_held{${LOCK}}`]).toBe(1);
    await leases[0]?.release();
  });

  it('distinguishes tenants if that is configured', async () => {
    const registry = new Registry();
    const locking = DistributedLockModule.forRoot({ store: 'memory:', tenant: () => 'acme' });
    const { billing, locks } = await boot({ registry, tenants: true }, [], locking);
    const both = async (): Promise<void> => {
      await billing.settle('42');
      await locks.withLock(invoice, { tenant: null }, () => undefined);
    };
    expect(await changesOf(registry, both)).toMatchObject({
      [acquired('acquired').replace('}', ',tenant="acme"}')]: 1,
      [acquired('acquired').replace('}', ',tenant=""}')]: 1,
    });
  });

  it('makes spans of waits and holds, inside of the span that requested the lock', async () => {
    const exporter = new InMemorySpanExporter();
    const provider = new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] });
    context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
    trace.setGlobalTracerProvider(provider);
    ends.push(async () => (trace.disable(), context.disable()));
    const { billing, locks } = await boot({ registry: new Registry(), tracer: 'global' });
    await trace.getTracer('test').startActiveSpan('request', async (request) => {
      await billing.settle('42');
      const free = await LockTesting.holdElsewhere('invoice:42');
      await locks.acquire(invoice, { waitMs: 20 }).catch(() => undefined);
      await free();
      request.end();
    });
    const spans = exporter.getFinishedSpans();
    const request = spans.find(({ name }) => name === 'request');
    const exported = spans.filter((span) => span !== request);
    expect(exported.map(({ name, status }) => [name, status.message])).toEqual([
      ['lock.acquire invoice:<id>', undefined],
      ['lock.hold invoice:<id>', undefined],
      ['lock.acquire invoice:<id>', 'LOCK_TIMEOUT'],
    ]);
    for (const { attributes, parentSpanContext } of exported) {
      expect(attributes['lock.key']).toBe('invoice:42');
      expect(parentSpanContext?.spanId).toBe(request?.spanContext().spanId);
    }
  });

  it('makes a span of each step, which says whether it was replayed', async () => {
    const exporter = new InMemorySpanExporter();
    const provider = new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] });
    const { app } = await boot({ registry: new Registry(), tracer: provider.getTracer('test') });
    const mail = jest.fn().mockRejectedValueOnce(new Error('timeout'));
    const options = { onUnknown: 'rerun', keyTtlMs: 3_600_000, refusals: [RangeError] } as const;
    const pay = () =>
      app.get(IdempotencyService).runOnce('payment:42', {}, async (attempt) => {
        await attempt
          .step('bonus', {}, () => Promise.reject(new RangeError()), options)
          .catch(() => undefined);
        await attempt.step('charge', {}, () => 'ch_1', options);
        await attempt.step('mail', {}, mail, options);
      });
    await expect(pay()).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
    await pay();
    const facts = ['step', 'outcome', 'replayed'].map((name) => `idempotency.${name}`);
    expect(
      exporter
        .getFinishedSpans()
        .map(({ attributes, status }) => [...facts.map((name) => attributes[name]), status.code]),
    ).toEqual([
      ['bonus', 'refused', false, 0],
      ['charge', 'done', false, 0],
      ['mail', 'unknown', false, 2],
      ['bonus', 'refused', true, 0],
      ['charge', 'done', true, 0],
      ['mail', 'done', false, 0],
    ]);
  });

  it('sends the same signals to OpenTelemetry', async () => {
    const exporter = new InMemoryMetricExporter(AggregationTemporality.CUMULATIVE);
    const reader = new PeriodicExportingMetricReader({ exporter, exportIntervalMillis: 3_600_000 });
    const provider = new MeterProvider({ readers: [reader] });
    metrics.setGlobalMeterProvider(provider);
    ends.push(async () => metrics.disable());
    const { billing, locks } = await boot({ meter: 'global' });
    await billing.settle('42');
    await locks.acquire(invoice);
    await reader.forceFlush();
    const exported = exporter
      .getMetrics()
      .flatMap(({ scopeMetrics }) => scopeMetrics.flatMap((one) => one.metrics));
    const pointsOf = (name: string): unknown =>
      exported.find(({ descriptor }) => descriptor.name === name)?.dataPoints;
    const labels = { store: 'default', template: 'invoice:<id>' };
    expect(pointsOf('distributed_lock.acquire.duration')).toMatchObject([
      { attributes: { ...labels, outcome: 'acquired' }, value: { count: 2 } },
    ]);
    expect(pointsOf('distributed_lock.held')).toMatchObject([{ attributes: labels, value: 1 }]);
    await provider.shutdown();
  });
});

describe('the metrics of stale sessions', () => {
  it('count each terminated session', async () => {
    const registry = new Registry();
    const { locks } = await boot({ registry });
    const lock = { key: 'invoice:42', template: 'invoice:<id>', store: 'default' };
    const terminate = async () =>
      locks.events.emit({ type: 'session-terminated', ...lock, token: 1, pid: 7 });
    expect(await changesOf(registry, terminate)).toEqual({
      'fence_sessions_terminated_total{template="invoice:<id>",store="default"}': 1,
    });
  });
});

describeOnDatabases(['sqlite'], 'the metrics of guarded writes', (start) => {
  async function bootWithInvoices(options?: GuardOptions) {
    const database = await start();
    ends.push(() => database.stop());
    const dataSource = await database.connect({ entities: [Invoice, InvoiceLine, Label], synchronize: true });
    ends.push(() => dataSource.destroy());
    @Global()
    @Module({
      providers: [{ provide: DataSource, useFactory: () => dataSource }],
      exports: [DataSource],
    })
    class Databases {}
    const registry = new Registry();
    const imports = [{ module: Databases }, DistributedLockTypeOrmModule.forRoot(options)];
    const { locks } = await boot({ registry }, imports);
    const invoices = dataSource.getRepository(Invoice);
    const { token } = await locks.withLock('invoice:42', async (lease) => {
      await invoices.insert({ id: '42' });
      return lease;
    });
    await locks.withLock('invoice:42', () => invoices.update('42', { paid: 1 }));
    const writeLate = () =>
      withExpectedLockToken({ 'invoice:42': token }, () => invoices.update('42', { paid: 2 }));
    return { registry, locks, dataSource, invoices, writeLate };
  }

  it('count a rejected stale write once, and a write without a lock', async () => {
    const { registry, locks, dataSource, invoices, writeLate } = await bootWithInvoices();
    const late = async (): Promise<void> => {
      const isEmitted = new Promise((resolve) => locks.events.subscribe(resolve)); // when it is known who had taken over
      await expect(writeLate()).rejects.toMatchObject({ code: 'FENCED_OUT' });
      await isEmitted;
    };
    expect(await changesOf(registry, late)).toEqual({
      'fence_stale_writes_refused_total{entity="Invoice",template="invoice:<id>"}': 1,
    });
    const labels = dataSource.getRepository(Label);
    const twice = async (): Promise<void> => {
      for (const isFirst of [true, false])
        expect(await insertOnce(labels, { name: 'urgent' })).toMatchObject({ inserted: isFirst });
    };
    expect(await changesOf(registry, twice)).toEqual({ 'fence_inserts_prevented_total{entity="Label"}': 1 });
    const unlocked = (): Promise<void> =>
      expect(invoices.update('42', { paid: 3 })).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    const changes = Object.entries(await changesOf(registry, unlocked));
    expect(changes).toEqual([
      [expect.stringMatching(/^fence_unfenced_writes_total\{entity="Invoice",path=.*refused="true"\}$/), 1],
    ]);
  });

  it('count a late write that passes once', async () => {
    const { registry, writeLate } = await bootWithInvoices({ mode: 'observe' });
    expect(await changesOf(registry, writeLate)).toEqual({
      'fence_stale_writes_passed_total{entity="Invoice",template="invoice:<id>"}': 1,
    });
  });
});

describe('the metrics of unfinished calls', () => {
  async function bootWithRecords() {
    const [registry, clock] = [new Registry(), new ManualClock()];
    const store = memoryIdempotencyStore({ clock });
    const locking = DistributedLockModule.forRoot({
      store: memoryStore({ clock }),
      clock,
      namespace: 'shop',
      idempotency: { store },
    });
    const { app } = await boot({ registry }, [], locking);
    const gauges = async () =>
      (await scrape(registry)).split('\n').filter((line) => /^idempotency_\w*unfinished/.test(line));
    return { clock, journal: store.journal!, idempotency: app.get(IdempotencyService), gauges };
  }
  const values = (count: number, seconds: number) => [
    `idempotency_unfinished_calls{store="memory"} ${count}`,
    `idempotency_oldest_unfinished_call_seconds{store="memory"} ${seconds}`,
  ];

  it('give their number and the oldest age, also during an outage, until they are settled', async () => {
    const { clock, journal, idempotency, gauges } = await bootWithRecords();
    const timeout = () => Promise.reject(new Error('timeout'));
    for (const key of ['payment:1', 'payment:2']) {
      const call = idempotency.runOnce(key, {}, (attempt) =>
        attempt.step('charge', {}, timeout, { onUnknown: 'reject' }),
      );
      await expect(call).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
      await clock.advance(60_000);
    }
    expect(await gauges()).toEqual(values(2, 120));
    jest.spyOn(journal, 'list').mockRejectedValueOnce(new Error('unavailable'));
    expect(await gauges()).toEqual(values(2, 120));
    await idempotency.resolveStep('payment:1', 'charge', 'no-effect');
    expect(await gauges()).toEqual(values(1, 60));
    await idempotency.resolveStep('payment:2', 'charge', 'no-effect');
    expect(await gauges()).toEqual(values(0, 0));
  });

  it('cost an application without steps one command of the journal in all', async () => {
    const { journal, gauges } = await bootWithRecords();
    const spies = (['open', 'list', 'count'] as const).map((name) => jest.spyOn(journal, name));
    for (let i = 0; i < 3; i += 1) expect(await gauges()).toEqual(values(0, 0));
    expect(spies.map(({ mock }) => mock.calls.length)).toEqual([0, 1, 0]);
  });
});

// This test checks the metrics that all tests above have emitted. So it comes last, and is skipped if any of them are.
describeWithServers(['redis'], 'the tests of this file', () =>
  describeOnDatabases(['sqlite'], 'together', () => {
    it('have seen every metric emitted', () => {
      expect(METRIC_NAMES.filter((name) => !emitted.has(name))).toEqual([]);
    });
  }),
);
