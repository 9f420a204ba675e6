import { AsyncLocalStorage } from 'node:async_hooks';

import { Controller, Injectable, Post, Scope } from '@nestjs/common';
import {
  type Attempt,
  CurrentAttempt,
  Idempotent,
  ScheduledJobs,
  type UnfinishedCall,
} from 'nestjs-distributed-lock';
import { LockTesting, ManualClock } from 'nestjs-distributed-lock/testing';

import { deferred } from '../../../support/deferred.js';
import {
  billingWith,
  type Body,
  codes,
  deployment,
  HOUR_MS,
  LEASE_MS,
  logged,
  SWEEP_MS,
  unchanged,
  UNFINISHED,
} from './deployment.js';
import { failing, Provider, told, WITH_KEYS } from './provider.js';

type Replica = Awaited<ReturnType<ReturnType<typeof deployment>['boot']>>;

describe('a recovery', () => {
  it('finishes a call that has failed, without a retry', async () => {
    const { boot, provider, booked, clock } = deployment();
    const { pay, calls } = await boot();
    provider.faults.push('timeout');
    expect(await pay()).toBe(UNFINISHED);
    expect(await calls.unfinished()).toMatchObject([{ method: 'Billing.pay', reason: undefined }]);
    await clock.advance(SWEEP_MS);
    expect([booked, provider.charges, await calls.unfinished()]).toEqual([['1'], [{ card: 'visa' }], []]);
    expect([await pay(), booked.length]).toEqual(['ok', 1]);
  });

  it('emits the event recovered, which a first attempt and a retry do not', async () => {
    const { boot, provider, clock } = deployment();
    const { pay, calls } = await boot();
    const recovered: string[] = [];
    calls.subscribe(({ type, key }) => void (type === 'recovered' && recovered.push(key)));
    provider.faults.push('timeout', 'timeout');
    expect([await pay('1'), await pay('2'), await pay('2'), await pay('3')]).toEqual([
      UNFINISHED,
      UNFINISHED,
      'ok',
      'ok',
    ]);
    await clock.advance(SWEEP_MS);
    expect(recovered).toEqual(['payment:1']);
  });

  it('runs once on one of the replicas that survive a crash', async () => {
    const { boot, provider, booked, clock } = deployment();
    const crashing = await boot(
      billingWith(({ step }, _, card) =>
        step(
          'charge',
          { card },
          (...request) =>
            provider.charge(...request).then(() => new Promise(() => (crashing.state.isCut = true))),
          WITH_KEYS,
        ),
      ),
    );
    const [{ calls }] = [await boot(), await boot()];
    void crashing.pay();
    await clock.advance(0);
    for (const lease of crashing.locks.runtime.leases) void lease.release();
    await clock.advance(LEASE_MS + 2 * SWEEP_MS);
    expect([booked, provider.keys.length, provider.charges.length, await calls.unfinished()]).toEqual([
      ['1'],
      2,
      1,
      [],
    ]);
  });

  it('ends cleanly with a decline, and the next card is charged', async () => {
    const { boot, provider, clock } = deployment();
    const { pay, calls } = await boot();
    provider.faults.push('timeout');
    await pay('1', 'bad');
    await clock.advance(10 * SWEEP_MS);
    expect([provider.keys.length, await calls.unfinished(), codes()]).toEqual([2, [], []]);
    expect(await pay()).toBe('ok');
  });

  it("backs off, stops after retentionMs, and is due at once after a client's retry", async () => {
    const { boot, body, clock } = deployment();
    let runs = 0;
    const failAlways: Body = (...args) => ((runs += 1), body(...args).then(failing()));
    const { pay, calls } = await boot(billingWith(failAlways, { retentionMs: HOUR_MS }));
    await pay();
    await clock.advance(60_000);
    expect(runs - 1).toBe(4); // at once, and after pauses of 5, 10 and 20 seconds
    await pay('1', 'amex');
    await clock.advance(SWEEP_MS);
    expect(runs - 1).toBe(5);
    await clock.advance(3 * HOUR_MS);
    expect(runs - 1).toBe(14);
    expect(await calls.unfinished()).toMatchObject([{ reason: 'gave-up', recoveries: 10 }]);
    expect(codes().filter((code) => code === 'CALL_UNFINISHED')).toHaveLength(3);
  });

  it('takes a limited batch at a time, and none after the shutdown has begun', async () => {
    const { boot, body, clock, provider } = deployment();
    let [running, isRecovering] = [0, false];
    const slow: Body = async (...args) => {
      if (isRecovering)
        await new Promise((resolve) => ((running += 1), clock.schedule(4 * SWEEP_MS, () => resolve(0))));
      return body(...args);
    };
    const { pay, locks, calls } = await boot(billingWith(slow));
    for (let id = 0; id < 40; id += 1) await (provider.faults.push('lost'), pay(String(id)));
    isRecovering = true;
    await clock.advance(3 * SWEEP_MS);
    expect(running).toBe(16);
    void locks.runtime.lifecycle.drain(HOUR_MS);
    await clock.advance(20 * SWEEP_MS);
    expect([running, (await calls.unfinished()).length]).toEqual([16, 24]);
  });

  it('costs an idle application one request per sweep, and one without steps none', async () => {
    const { boot, clock } = deployment();
    @Injectable()
    class Plain {
      @Idempotent('payment:<0>')
      async pay(_id: string) {}
    }
    const [idle, plain] = [await boot(), await boot(Plain)];
    await clock.advance(2 * SWEEP_MS);
    expect([...new Set(idle.sent)]).toEqual(['open', 'takeDue']);
    expect(idle.sent.length).toBeLessThanOrEqual(5);
    expect([await plain.pay(), plain.sent]).toEqual(['ok', ['claim', 'settle']]);
  });

  it('goes on after an operator has resolved the step, also if the method has onCrash', async () => {
    const { boot, provider, booked, clock } = deployment();
    const body: Body = async ({ step }, id) => {
      booked.push(`${id}: ${(await step('charge', {}, provider.charge, { onUnknown: 'reject' })).id}`);
    };
    const { pay, calls } = await boot(billingWith(body, { onCrash: 'reject' }));
    provider.faults.push('timeout');
    await pay();
    await clock.advance(10 * SWEEP_MS);
    expect([booked, codes()]).toEqual([[], ['CALL_UNFINISHED']]);
    await calls.resolveStep('payment:1', 'charge', { completed: { id: 'ch1' } });
    await clock.advance(SWEEP_MS);
    expect([booked, provider.keys.length]).toEqual([['1: ch1'], 1]);
  });

  it('outlasts a busy lock, and a retry is not told that nothing has started', async () => {
    const { boot, provider, booked, clock } = deployment();
    const { pay, locks } = await boot();
    provider.faults.push('timeout');
    await pay();
    const lease = await locks.acquire('invoice:1');
    const retry = pay();
    await clock.advance(2 * SWEEP_MS);
    expect(await retry).toBe(UNFINISHED);
    await lease.release();
    await clock.advance(6 * SWEEP_MS);
    expect(booked).toEqual(['1']);
  });

  it('stops after maxAttempts crashes without progress', async () => {
    const { boot, clock } = deployment();
    let requests = 0;
    const loseLock = () => {
      requests += 1;
      for (const lease of locks.runtime.leases) lease.lose('taken-over');
      throw new Error('timeout');
    };
    const body: Body = ({ step }) => step('charge', {}, loseLock, WITH_KEYS);
    const { pay, locks, calls } = await boot(billingWith(body, { maxAttempts: 3 }));
    expect(await pay()).toBe('LEASE_LOST');
    await clock.advance(HOUR_MS);
    expect([requests, await calls.unfinished()]).toMatchObject([3, [{ reason: 'max-attempts' }]]);
  });

  it('does not count the crashes before the first step, which would lock out every card unlisted', async () => {
    const { boot, body, provider } = deployment();
    let losses = 3;
    const losingLock: Body = (...call) => {
      if (losses-- > 0) for (const lease of locks.runtime.leases) lease.lose('taken-over');
      return body(...call);
    };
    const { pay, locks } = await boot(billingWith(losingLock, { maxAttempts: 2 }));
    expect([await pay(), await pay(), await pay()]).toEqual(['LEASE_LOST', 'LEASE_LOST', 'LEASE_LOST']);
    expect([await pay(), provider.keys.length]).toEqual(['ok', 1]);
  });

  it.each([
    ["onCrash: 'reject'", { onCrash: 'reject' }],
    ['no attempts left', { maxAttempts: 1, recover: false }],
  ] as const)('leaves a crash before the first step to an operator, with %s', async (_, options) => {
    const { boot, body, provider } = deployment();
    let losses = 1;
    const losingLock: Body = (...call) => {
      if (losses-- > 0) for (const lease of locks.runtime.leases) lease.lose('taken-over');
      return body(...call);
    };
    const { pay, locks } = await boot(billingWith(losingLock, options));
    expect([await pay(), await pay(), provider.keys]).toEqual([
      'LEASE_LOST',
      'IDEMPOTENCY_OUTCOME_UNKNOWN',
      [],
    ]);
  });

  it('finishes a call whose record has expired while no replica was up', async () => {
    const { boot, body, provider, booked, clock } = deployment();
    const Billing = billingWith(body, { retentionMs: HOUR_MS, unknownRetentionMs: HOUR_MS });
    const old = await boot(Billing);
    provider.faults.push('timeout');
    await old.pay();
    await old.app.close();
    clock.block(2 * HOUR_MS);
    const { calls } = await boot(Billing);
    expect(await calls.inspect('payment:1')).toBeNull();
    await clock.advance(SWEEP_MS);
    expect([booked, provider.charges.length, await calls.unfinished()]).toEqual([['1'], 1, []]);
  });

  it('reports a call that it cannot read once, and finishes the others', async () => {
    const { boot, provider, booked, clock } = deployment();
    const { pay, calls } = await boot();
    provider.faults.push('timeout', 'timeout');
    await pay('1');
    const [{ id }] = (await calls.unfinished()) as [UnfinishedCall];
    const entry = (await calls.journals.get(id))!;
    await calls.journals.put({ ...entry, body: 'of a newer version', version: entry.version + 1, forMs: 0 });
    await pay('2');
    await clock.advance(5 * SWEEP_MS);
    expect([booked, codes()]).toEqual([['2'], ['RECOVERY_FAILED']]);
  });

  describe('behind another decorator', () => {
    /** From the first recovery on, the decorator calls `intercept` in place of the method. */
    async function recoveryThrough(intercept: (proceed: () => unknown) => unknown) {
      const all = deployment();
      let calls = 0;
      const above: MethodDecorator = (_, __, descriptor: PropertyDescriptor) => {
        const original = descriptor.value;
        descriptor.value = function (...args: unknown[]) {
          const proceed = () => original.apply(this, args);
          return (calls += 1) === 1 ? proceed() : intercept(proceed);
        };
      };
      const replica = await all.boot(billingWith(all.body, {}, above));
      all.provider.faults.push('lost');
      await replica.pay();
      return { ...all, ...replica };
    }

    it('is reported if a cache responds in place of the method', async () => {
      const { clock, calls } = await recoveryThrough(async () => 'cached');
      await clock.advance(3 * SWEEP_MS);
      expect([codes(), (await calls.unfinished()).length]).toEqual([['RECOVERY_FAILED'], 1]);
      expect(logged.at(-1)).toContain('has returned without calling the method');
    });

    it('begins no new payment if an operator has ended the call meanwhile', async () => {
      const { clock, calls, provider } = await recoveryThrough(async (proceed) => {
        await calls.resolveStep('payment:1', 'charge', 'no-effect');
        return proceed();
      });
      const events: string[] = [];
      calls.subscribe(({ type }) => void (type.startsWith('recover') && events.push(type)));
      await clock.advance(3 * SWEEP_MS);
      expect([provider.keys.length, events, await calls.unfinished()]).toEqual([1, [], []]);
    });

    it.each([
      ['a shutdown begins', 2, ({ locks }: Replica) => void locks.runtime.lifecycle.drain(HOUR_MS)],
      ['the sweeps stop', 1, ({ calls }: Replica) => calls.sweeps.stop()],
    ])('does not call it if %s while the call is read', async (_, atRead, stop) => {
      let [reads, recoveries] = [0, 0];
      const replica = await recoveryThrough(() => (recoveries += 1));
      const { journals } = replica.calls;
      const decode = journals.decode.bind(journals);
      jest.spyOn(journals, 'decode').mockImplementation((entry) => {
        if ((reads += 1) === atRead) stop(replica);
        return decode(entry);
      });
      await replica.clock.advance(3 * SWEEP_MS);
      expect([reads, recoveries]).toEqual([atRead, 0]);
    });
  });

  const dropping: MethodDecorator = (_, __, descriptor: PropertyDescriptor) => {
    const original = descriptor.value;
    descriptor.value = function (id: string, card: string) {
      return original.call(this, `${id}0`, card);
    };
  };
  it.each<[string, (body: Body) => ReturnType<typeof billingWith>]>([
    ['another key template', (body) => billingWith(body, {}, unchanged, 'charge:<id>')],
    ['a decorator that changes and drops arguments', (body) => billingWith(body, {}, dropping)],
    ['no recover', (body) => billingWith(body, { recover: false })],
  ])('runs nothing, and says so, after a deploy with %s', async (_, next) => {
    const { boot, body, provider, clock } = deployment();
    const old = await boot();
    provider.faults.push('timeout');
    await old.pay();
    old.calls.sweeps.stop();
    const { calls } = await boot(next(body));
    await clock.advance(3 * SWEEP_MS);
    expect([provider.keys.length, (await calls.unfinished()).length, codes()]).toEqual([
      1,
      1,
      ['RECOVERY_FAILED'],
    ]);
  });

  it('finishes a call with perTick under the key of its tick', async () => {
    const { boot, body, provider, booked, clock } = deployment();
    const { app, pay, calls } = await boot(billingWith(body, { perTick: true }));
    provider.faults.push('timeout');
    const onTick = app.get(ScheduledJobs).oncePerTick('fees', () => pay(), { everyMs: HOUR_MS });
    void onTick();
    await clock.advance(2 * SWEEP_MS);
    expect([booked, provider.charges.length, await calls.unfinished()]).toEqual([['1'], 1, []]);
    expect(provider.keys).toEqual(Array(2).fill(expect.stringMatching(/^shop:payment:1@.+Z:charge$/)));
  });

  it('runs in the tenant of its call', async () => {
    const tenants = new AsyncLocalStorage<string>();
    const idempotency = { enterTenant: (tenant: string, run: () => unknown) => tenants.run(tenant, run) };
    const { boot, body, provider, clock } = deployment({ tenant: () => tenants.getStore(), idempotency });
    const seen: unknown[] = [];
    const { pay, calls } = await boot(
      billingWith((...args) => body(...args).then(() => seen.push(tenants.getStore()))),
    );
    provider.faults.push('timeout', 'timeout');
    for (const tenant of ['nord', 'süd']) await tenants.run(tenant, pay);
    expect((await calls.unfinished()).map(({ tenant }) => tenant).sort()).toEqual(['nord', 'süd']);
    await clock.advance(SWEEP_MS);
    expect([seen.sort(), provider.charges.length]).toEqual([['nord', 'süd'], 2]);
  });

  it.each([
    ['with recover', {}, undefined, true],
    ['without recover', { recover: false }, undefined, false],
    ['with encryption', {}, { encrypt: btoa, decrypt: atob }, false],
  ])(
    'can read arguments in the store only while the call is unfinished: %s',
    async (_, options, given, isReadable) => {
      const encryption = given && {
        encrypt: (text: string) => given.encrypt(text),
        decrypt: (text: string) => given.decrypt(text),
      };
      const { boot, body, provider, clock } = deployment({ idempotency: { encryption } });
      const { pay, calls } = await boot(billingWith(body, options));
      provider.faults.push('timeout');
      await pay('1', 'card-4242');
      const [call] = await calls.unfinished();
      const hasCard = async () => (await calls.journals.get(call!.id))!.body.includes('card-4242');
      expect(await hasCard()).toBe(isReadable);
      await pay('1', 'card-4242');
      await clock.advance(0);
      expect(await hasCard()).toBe(false);
    },
  );
});

describe('a method that cannot be recovered', () => {
  @Injectable()
  class NoAttempt {
    @Idempotent('payment:<0>', { recover: true })
    async pay(_id: string) {}
  }
  @Injectable()
  class NoKey {
    @Idempotent({ recover: true })
    async pay(_id: string, @CurrentAttempt() _attempt?: Attempt) {}
  }
  @Injectable({ scope: Scope.REQUEST })
  class Scoped {
    @Idempotent('payment:<0>', { recover: true })
    async pay(_id: string, @CurrentAttempt() _attempt?: Attempt) {}
  }
  @Controller()
  class Route {
    @Post()
    @Idempotent({ recover: true, caller: 'anybody' })
    async pay(@CurrentAttempt() _attempt?: Attempt) {}
  }

  it.each([
    [NoAttempt, 'Add @CurrentAttempt()'],
    [NoKey, 'needs a business key'],
    [Scoped, 'request-scoped'],
    [Route, 'a request cannot be repeated'],
  ])('fails the boot: %p', (type, advice) =>
    expect(deployment().boot(type as never)).rejects.toThrow(advice),
  );

  it('fails the boot if several providers have it, since the wrong one would charge another account', async () => {
    const { boot, body } = deployment();
    const Billing = billingWith(body);
    class AdyenBilling extends Billing {}
    const second = { provide: 'US', useFactory: () => new Billing() };
    await expect(boot(Billing, [AdyenBilling])).rejects.toThrow(/Billing in \w+ and AdyenBilling in/);
    await expect(boot(Billing, [second as never])).rejects.toThrow(/Billing in \w+ and US in/);
    const { pay } = await boot(Billing, [{ provide: 'alias', useExisting: Billing } as never]);
    expect(await pay()).toBe('ok');
  });

  it('fails the boot with tenants and without enterTenant', () =>
    expect(deployment({ tenant: () => 'nord' }).boot()).rejects.toThrow('enterTenant'));

  it('fails the boot with enterTenant and without tenant, unless the method has tenant: null', async () => {
    const { boot, body, provider, booked, clock } = deployment({
      idempotency: { enterTenant: (_, run) => run() },
    });
    await expect(boot()).rejects.toThrow(/enterTenant is set.*Billing.pay.*tenant: null/);

    const { pay } = await boot(billingWith(body, { tenant: null }));
    provider.faults.push('timeout');
    expect(await pay()).toBe(UNFINISHED);
    await clock.advance(SWEEP_MS);
    expect([booked, provider.charges.length]).toEqual([['1'], 1]);
  });

  it('does not run with arguments that cannot be stored, or with a nested call that needs the user', async () => {
    @Injectable()
    class Mails {
      @Idempotent()
      async send(_id: string) {}
    }
    const { boot } = deployment();
    const Billing = billingWith((_, id): Promise<void> => app.get(Mails).send(id));
    const { app } = await boot(Billing, [Mails]);
    await expect(
      app.get(Billing).pay(
        '1',
        new (class Card {
          number = () => 1;
        })() as never,
      ),
    ).rejects.toThrow('Pass ids');
    await expect(app.get(Billing).pay('1')).rejects.toThrow('would have no user');
  });
});

describe('LockTesting', () => {
  beforeEach(() => void LockTesting.install());
  afterEach(() => LockTesting.uninstall());

  it.each([
    ['done', 1],
    ['unknown', 2],
  ] as const)(
    'interrupts a call with a step that is %s, and recovers it without its context',
    async (outcome, requests) => {
      const [provider, user] = [new Provider(), new AsyncLocalStorage<string>()];
      const reached: unknown[] = [];
      const Billing = billingWith(({ step }) =>
        step('charge', {}, provider.charge, WITH_KEYS).finally(() => reached.push(user.getStore())),
      );
      await user.run('alice', async () => {
        LockTesting.interruptAfter('charge', { outcome });
        expect([await told(new Billing().pay('1')), reached]).toEqual(['IDEMPOTENCY_LEASE_LOST', []]);
        LockTesting.expectIdle();
        expect(await LockTesting.recover()).toEqual([]);
      });
      expect([reached, provider.keys.length, provider.charges.length]).toEqual([[undefined], requests, 1]);
    },
  );

  it('passes over a call that ends while another is recovered', async () => {
    const clock = new ManualClock();
    await LockTesting.uninstall();
    LockTesting.install({ clock });
    const [sent, response] = [deferred(), deferred()];
    const requests: Record<string, () => Promise<unknown>> = {
      failed: () => Promise.reject(new Error('timeout')),
      running: () => (sent.resolve(), response.promise),
    };
    const billing = new (billingWith(({ step }, id) => step('charge', {}, requests[id]!, WITH_KEYS)))();
    await told(billing.pay('failed'));
    await clock.advance(1_000);
    const running = billing.pay('running');
    await sent.promise;
    await clock.advance(2 * LEASE_MS);
    requests.failed = () => (response.resolve(), running.then(() => clock.advance(0)));
    expect(await LockTesting.recover()).toEqual([]);
  });

  it('runs a transaction once on a mock manager', async () => {
    const manager = { update: jest.fn() };
    const mail = jest.fn();
    const Billing = billingWith(async ({ step, transaction }) => {
      await transaction('book', (given) => given.update());
      await step('mail', {}, mail, { onUnknown: 'rerun', keyTtlMs: Infinity });
    });
    LockTesting.mockTransactions(manager);
    LockTesting.interruptAfter('book');
    await told(new Billing().pay('1'));
    expect(mail).not.toHaveBeenCalled();
    expect([await LockTesting.recover(), manager.update.mock.calls.length, mail.mock.calls.length]).toEqual([
      [],
      1,
      1,
    ]);
  });
});
