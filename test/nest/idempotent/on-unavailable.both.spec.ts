// The rules of `onUnavailable: 'run'`, with faults at exact commands. store-outages.full.spec.ts has real servers.
import { Controller, Injectable, Logger, Post } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import * as fc from 'fast-check';
import {
  CurrentAttempt,
  IdempotencyKey,
  IdempotencyService,
  Idempotent,
  Locked,
  memoryIdempotencyStore,
  type IdempotencyEvent,
  type IdempotencyStore,
  type IdempotentOptions,
} from 'nestjs-distributed-lock';
import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
import { LockTesting, ManualClock } from 'nestjs-distributed-lock/testing';
import { Registry } from 'prom-client';

import { SEED } from '../../support/seed.js';
import { leaveToMatrix, programCount } from '../../support/suites.js';
import { bootErrorOf, Calls, describeOnEachAdapter, expectReplay } from './http-adapters.js';

const RUN = { onUnavailable: 'run' } as const;
const FAULTS = ['none', 'refused', 'silent', 'lost reply', 'late reply'] as const;
type Fault = (typeof FAULTS)[number];
type Command = 'claim' | 'read' | 'settle';

class Comments {
  readonly calls = new Calls();

  @Idempotent('comment:<id>', RUN)
  async add(id: string, _text = '') {
    return this.calls.run(id);
  }

  @Idempotent('draft:<id>', { ...RUN, outageWaitMs: 5_000 })
  async save(id: string) {
    return this.calls.run(id);
  }

  @Idempotent('payment:<id>')
  async pay(id: string) {
    return this.calls.run(id);
  }

  @Idempotent('thread:<id>', { ...RUN, fingerprint: false, waitMs: 60_000 })
  async around(nested: () => Promise<unknown>, id = 'outer') {
    await this.calls.run(id);
    return nested();
  }

  @Idempotent('edit:<id>', RUN)
  @Locked('comment:<id>', { waitMs: 0 })
  async edit(id: string) {
    return this.calls.run(id);
  }
}

class Replica {
  readonly clock = new ManualClock();
  readonly comments = new Comments();
  readonly events: IdempotencyEvent[] = [];
  faultOf: (command: Command) => Fault = () => 'none';
  /** Whether the response to a claim has shown an existing record. */
  hasShownRecord = false;
  readonly locks;

  constructor(defaults?: { outageWaitMs: number }, maxRecords = 10_000) {
    const records = memoryIdempotencyStore({ clock: this.clock, maxRecords });
    const store = new Proxy(records, {
      get: (_, name: keyof IdempotencyStore) => {
        const member: unknown = Reflect.get(records, name);
        if (typeof member !== 'function') return member;
        const send = (...args: unknown[]) => Reflect.apply(member, records, args) as Promise<unknown>;
        if (name !== 'claim' && name !== 'read' && name !== 'settle') return send;
        return (...args: unknown[]) => this.#send(name, () => send(...args));
      },
    });
    const onEvent = (event: IdempotencyEvent) => void this.events.push(event);
    this.locks = LockTesting.install({ clock: this.clock, idempotency: { store, onEvent, defaults } });
  }

  get runs(): number {
    return this.comments.calls.count;
  }

  get unprotected(): number {
    return this.events.filter((event) => 'unprotected' in event).length;
  }

  /** Advances the clock until the call has ended. */
  async finish(call: Promise<unknown>): Promise<{ result: unknown; waitedMs: number }> {
    const startedAtMs = this.clock.monotonicMs();
    let ending: { result: unknown; waitedMs: number } | undefined;
    const end = (result: unknown) => (ending = { result, waitedMs: this.clock.monotonicMs() - startedAtMs });
    call.then(end, end);
    while (!ending) await this.clock.advance(50);
    return ending;
  }

  async #send(command: Command, send: () => Promise<unknown>): Promise<unknown> {
    const fault = this.faultOf(command);
    if (fault === 'refused') throw new Error('ECONNREFUSED');
    const response = fault === 'silent' ? undefined : await send();
    if (fault === 'silent' || fault === 'lost reply') await new Promise(() => undefined);
    if (fault === 'late reply') await new Promise<void>((resolve) => this.clock.schedule(1_500, resolve));
    if (command === 'claim' && this.unprotected === 0)
      this.hasShownRecord ||= (response as { kind: string }).kind !== 'claimed';
    return response;
  }
}

describe("a method with onUnavailable: 'run'", () => {
  let replica: Replica;
  const add = (id: string, text?: string) => replica.finish(replica.comments.add(id, text));
  const stop = () => replica.finish(LockTesting.uninstall());
  beforeEach(() => void (replica = new Replica()));
  afterEach(stop);
  beforeAll(() => {
    jest.spyOn(Logger.prototype, 'error').mockImplementation(() => undefined);
    jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
  });
  afterAll(() => jest.restoreAllMocks());

  it('sends the store nothing extra after an error of its own', async () => {
    const commands: Command[] = [];
    replica.faultOf = (command) => (commands.push(command), 'none');
    await replica.finish(replica.comments.around(() => Promise.reject(new Error('spam'))));
    expect(commands).toEqual(['claim', 'settle']);
  });

  it('probes an unavailable store no more often for ten calls than for one', async () => {
    const countProbes = async (calls: number) => {
      await stop();
      replica = new Replica();
      replica.faultOf = () => 'refused';
      await replica.finish(
        Promise.all(Array.from({ length: calls }, (_, id) => replica.comments.add(`${id}`))),
      );
      const commands: Command[] = [];
      replica.faultOf = (command) => (commands.push(command), 'refused');
      await replica.clock.advance(5_000);
      return commands.filter((command) => command === 'read').length;
    };
    expect(await countProbes(10)).toBe(await countProbes(1));
  });

  it('warns once a minute while it runs unprotected, and at once in the next outage', async () => {
    const codes: unknown[] = [];
    jest
      .spyOn(process, 'emitWarning')
      .mockImplementation((_, options) => void codes.push((options as { code?: string }).code));
    const countWarnings = () => codes.filter((code) => code === 'RUNNING_UNPROTECTED').length;
    replica.faultOf = () => 'refused';
    for (const id of ['1', '2', '3']) await add(id);
    expect(countWarnings()).toBe(1);
    await replica.clock.advance(60_000);
    await add('4');
    expect(countWarnings()).toBe(2);
    replica.faultOf = () => 'none';
    await replica.clock.advance(1_000);
    replica.faultOf = () => 'refused';
    await add('5');
    expect(countWarnings()).toBe(3);
  });

  it('ignores the default outageWaitMs, and waits for its own', async () => {
    await stop();
    replica = new Replica({ outageWaitMs: 20_000 });
    replica.faultOf = () => 'refused';
    const { comments } = replica;
    const endings = [
      await add('1'),
      await replica.finish(comments.save('2')),
      await replica.finish(comments.pay('3')),
    ];
    expect(endings.map(({ result }) => result)).toMatchObject(['1', '2', { code: 'STORE_UNAVAILABLE' }]);
    // The last try may take a few seconds more.
    expect(endings.map(({ waitedMs }) => Math.floor(waitedMs / 5_000) * 5_000)).toEqual([0, 5_000, 20_000]);
    expect(replica).toMatchObject({ runs: 2, unprotected: 2 });
  });

  it.each(['refused', 'silent', 'lost reply'] as const)(
    'waits only in the first call of an outage (%s), and is protected again afterwards',
    async (fault) => {
      replica.faultOf = () => fault;
      expect((await add('1')).waitedMs).toBeLessThan(2_200);
      expect(await add('1')).toEqual({ result: '1', waitedMs: 0 });
      expect(replica).toMatchObject({ runs: 2, unprotected: 2 });
      replica.faultOf = () => 'none';
      await replica.clock.advance(6_000);
      await add('1');
      await add('1');
      expect(replica).toMatchObject({ runs: 3, unprotected: 2 });
    },
  );

  it.each(FAULTS)('stays protected if only one command fails (%s)', async (fault) => {
    await add('1');
    const faults = [fault];
    replica.faultOf = () => faults.shift() ?? 'none';
    expect(await add('1')).toMatchObject({ result: '1' });
    expect(replica.runs).toBe(1);
  });

  it('keeps asking a store that only rejects claims, without waiting again', async () => {
    await add('done');
    replica.faultOf = (command) => (command === 'claim' ? 'refused' : 'none');
    await add('1');
    expect(await add('2')).toEqual({ result: '2', waitedMs: 0 });
    replica.faultOf = () => 'none';
    await add('done');
    expect(replica).toMatchObject({ runs: 3, unprotected: 2 });
  });

  it('leaves the timeouts of other methods alone', async () => {
    replica.faultOf = () => 'silent';
    await add('1');
    const { result, waitedMs } = await replica.finish(replica.comments.pay('1'));
    expect(result).toMatchObject({ code: 'STORE_UNAVAILABLE', outcome: 'not-started' });
    expect(waitedMs).toBeGreaterThanOrEqual(10_000);
  });

  it('does not bypass a record that it has seen, if the read that verifies it fails', async () => {
    await add('1', 'first');
    replica.faultOf = (command) => (command === 'read' ? 'refused' : 'none');
    expect((await add('1', 'second')).result).toMatchObject({ code: 'STORE_UNAVAILABLE' });
    expect(replica.runs).toBe(1);
  });

  describe('with a key that version 0.1 has spelled in another way', () => {
    const ID = 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11';
    const refuseClaims = () => (replica.faultOf = (command) => (command === 'claim' ? 'refused' : 'none'));

    it('does not bypass a result that the look-up of legacy records has found', async () => {
      await add(ID);
      refuseClaims();
      expect((await add(ID)).result).toMatchObject({ code: 'STORE_UNAVAILABLE' });
      expect(replica.runs).toBe(1);
    });

    it('bypasses the record of a failed attempt', async () => {
      await replica.finish(replica.comments.around(() => Promise.reject(new Error('boom')), ID));
      refuseClaims();
      expect((await replica.finish(replica.comments.around(async () => 'done', ID))).result).toBe('done');
      expect(replica).toMatchObject({ runs: 2, unprotected: 1 });
    });
  });

  it('runs unprotected if the store is full, and still retries the next claim that fails', async () => {
    await stop();
    replica = new Replica(undefined, 1);
    await add('1');
    expect(await add('2')).toEqual({ result: '2', waitedMs: 0 });
    expect(replica.events.at(-1)).toMatchObject({
      unprotected: true,
      cause: { message: expect.stringContaining('is full') },
    });
    const faults: Fault[] = ['refused'];
    replica.faultOf = () => faults.shift() ?? 'none';
    await add('1');
    expect(replica).toMatchObject({ runs: 2, unprotected: 1 });
  });

  it('does not start if the grace period of a shutdown ends while it retries its claim', async () => {
    replica.faultOf = () => 'refused';
    replica.clock.schedule(200, () => void replica.locks.close(0));
    expect((await add('1')).result).toMatchObject({ code: 'SHUTTING_DOWN', outcome: 'not-started' });
    expect(replica).toMatchObject({ runs: 0, unprotected: 0 });
  });

  it('does not bypass a record that this process owns', async () => {
    const open = replica.comments.calls.close();
    const first = replica.comments.add('1');
    await replica.comments.calls.arrival();
    replica.comments.calls.gate = Promise.resolve();
    replica.faultOf = () => 'refused';
    expect((await add('1')).result).toMatchObject({ code: 'STORE_UNAVAILABLE' });
    open();
    expect(await replica.finish(first)).toMatchObject({ result: '1' });
    expect(replica.runs).toBe(1);
  });

  it.each(['refused', 'silent', 'lost reply'] as const)(
    'does not bypass a record whose result this process is still sending (%s)',
    async (fault) => {
      const call = () =>
        replica.finish(replica.comments.around(async () => ((replica.faultOf = () => fault), 'done')));
      expect((await call()).result).toBe('done');
      expect((await call()).result).toMatchObject({ code: 'STORE_UNAVAILABLE' });
      await add('other'); // From now on, calls skip the store.
      expect((await call()).result).toMatchObject({ code: 'STORE_UNAVAILABLE' });
      replica.faultOf = () => 'none';
      expect((await call()).result).toBe('done');
      expect(replica).toMatchObject({ runs: 2, unprotected: 1 });
    },
  );

  it.each(['before', 'after'])(
    'runs once if a nested call meets an outage that began %s its claim',
    async (when) => {
      const fail = () => (replica.faultOf = () => 'refused');
      if (when === 'before') fail();
      const call = replica.comments.around(() => (fail(), replica.comments.pay('1')));
      expect((await replica.finish(call)).result).toMatchObject({
        code: 'STORE_UNAVAILABLE',
        outcome: 'unknown',
      });
      expect(replica.runs).toBe(1);
    },
  );

  it('still needs its lock', async () => {
    replica.faultOf = () => 'refused';
    const edit = () => replica.finish(replica.comments.edit('1'));
    expect((await LockTesting.unavailable(edit)).result).toMatchObject({
      code: 'STORE_UNAVAILABLE',
      outcome: 'not-started',
    });
    expect(replica).toMatchObject({ runs: 0, unprotected: 0 });
    expect(await edit()).toMatchObject({ result: '1' });
  });

  it('delays a shutdown while it runs unprotected, and does not start during one', async () => {
    replica.faultOf = () => 'refused';
    await add('1');
    const open = replica.comments.calls.close();
    const running = replica.comments.add('2');
    const closed = jest.fn();
    const closing = replica.locks.close(10_000).then(closed);
    expect((await add('3')).result).toMatchObject({ code: 'SHUTTING_DOWN' });
    expect(closed).not.toHaveBeenCalled();
    open();
    await expect(running).resolves.toBe('2');
    await replica.finish(closing);
  });

  describe('under generated faults', () => {
    const numRuns = programCount({ short: 10, full: 400 });
    const fault = fc.constantFrom(...FAULTS);
    const stories = fc.record({
      earlier: fc.constantFrom('nothing', 'same', 'other'),
      faults: fc.array(fault, { maxLength: 8 }),
      lasting: fault,
    });

    it('runs at most once, and exactly once unless it has seen its record', () =>
      fc.assert(
        fc.asyncProperty(stories, async ({ earlier, faults, lasting }) => {
          await stop();
          replica = new Replica();
          if (earlier !== 'nothing') await add('1', earlier);
          const [before, left] = [replica.runs, [...faults]];
          replica.faultOf = () => left.shift() ?? lasting;
          await add('1', 'same');
          replica.faultOf = () => 'none';
          await replica.clock.advance(6_000);
          expect(replica.runs - before).toBe(replica.hasShownRecord ? 0 : 1);
          const { runs } = replica;
          await add('2');
          await add('2');
          expect(replica.runs).toBe(runs + 1);
        }),
        { numRuns, seed: SEED },
      ));
  });
});

describe("onUnavailable: 'run' in an application", () => {
  leaveToMatrix();

  @Controller()
  class Routes {
    constructor(private readonly calls: Calls) {}

    @Post()
    @Idempotent(RUN)
    async add() {
      return this.calls.run((run) => ({ run }));
    }
  }

  describeOnEachAdapter('a route', { controllers: [Routes] }, (app) => {
    it('responds during an outage, and replays right after it', async () => {
      const during = await LockTesting.unavailable(() => app().twice('/', { key: 'a' }));
      expect(
        during.map(({ status, text, headers }) => [status, text, headers['idempotency-status']]),
      ).toEqual([
        [201, '{"run":1}', undefined],
        [201, '{"run":2}', undefined],
      ]);
      expectReplay((await app().twice('/', { key: 'a' }))[1]);
    });

    it('does not bypass a record that it has read before its claim', async () => {
      await app().send('/', { key: 'a' });
      jest
        .spyOn(app().nest.get(IdempotencyService).store, 'claim')
        .mockRejectedValue(new Error('ECONNRESET'));
      expect(await app().send('/', { key: 'a' })).toMatchObject({ status: 503 });
      expect(app().calls.count).toBe(1);
    });
  });

  it('counts each unprotected run, and no call that has failed', async () => {
    const registry = new Registry();
    const imports = [LockTesting.module(), LockMetricsModule.forRoot({ registry })];
    const app = await (await Test.createTestingModule({ imports, providers: [Comments] }).compile()).init();
    const comments = app.get(Comments);
    await LockTesting.unavailable(() =>
      Promise.allSettled([comments.add('1'), comments.add('1'), comments.pay('1')]),
    );
    const text = await registry.metrics();
    await app.close();
    expect(text.match(/^\w.*"unprotected"} [^0]/gm)).toEqual([
      'idempotency_calls_total{template="comment:<id>",outcome="unprotected"} 2',
    ]);
  });

  const none: ParameterDecorator = () => undefined;
  it.each<[string, IdempotentOptions, ParameterDecorator]>([
    ['transactional', { transactional: true }, none],
    ['perTick', { perTick: true }, none],
    ['onCrash', { onCrash: 'reject' }, none],
    ['onCrash', { onCrash: () => 'rerun' }, none],
    ['recover', { recover: true }, CurrentAttempt()],
    ['@CurrentAttempt()', {}, CurrentAttempt()],
    ['@IdempotencyKey()', {}, IdempotencyKey()],
  ])('fails the boot beside %s', async (feature, options, Parameter) => {
    @Injectable()
    class Payments {
      @Idempotent('payment', { ...RUN, ...options })
      async pay(@Parameter filled?: unknown) {
        return filled;
      }
    }
    const error = await bootErrorOf('Express', { controllers: [], providers: [Payments] });
    expect(String(error)).toContain(`Payments.pay: ${feature} needs a record`);
  });
});
