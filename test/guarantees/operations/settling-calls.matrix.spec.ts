import { createRequire } from 'node:module';
import { join } from 'node:path';

import {
  IdempotencyLeaseLostError,
  IdempotencyService,
  LockService,
  type IdempotencyServiceOptions,
  type IdempotentCall,
} from 'nestjs-distributed-lock';
import { redisIdempotencyStore } from 'nestjs-distributed-lock/redis';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import { identify, KeySpace } from '../../../libs/distributed-lock/test/step-internals.js';
import { describeOnDatabases } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { runCommand } from '../../support/processes/command-line.js';
import { freePort } from '../../support/servers/free-port.js';
import { databaseAt, idempotencyStoreAt, lockStoreAt } from '../../support/store-places.js';
import { describeOn, type RecordPlace } from '../../support/stores.js';

const ENCRYPTION = join(__dirname, 'reversing-encryption.cjs');
const { encryption } = createRequire(__filename)(ENCRYPTION);

const addressOf = (place: string) =>
  place.includes('://') ? place.replace('mariadb:', 'mysql:') : `sqlite:${place}`;

/** Runs the suggested command below `title`, with its placeholders filled in. */
function followAt(place: string, said: string, title: string, result = '') {
  const line = said.split(title)[1]!.split('\n')[1]!;
  const words = [...line.matchAll(/'([^']*)'|(\S+)/g)].map(([, text, word]) => text ?? word!);
  return runCommand(
    words.slice(2).map((word) => ({ JSON: result, '': 'asked the bank' })[word] ?? word),
    addressOf(place),
  );
}

const crashOn = (service: IdempotencyService, key: string | IdempotentCall) =>
  service
    .runOnce(key, {}, () => Promise.reject(Object.assign(new Error('lost'), { outcome: 'unknown' })))
    .catch(() => undefined);
const retryOn = (service: IdempotencyService, key: string | IdempotentCall) =>
  service.runOnce(key, { onCrash: 'reject' }, () => 'ran').catch((error: { code: string }) => error.code);

describeOn(
  ['redis', 'postgres', 'mariadb', 'sqlite', 'mongodb'],
  'Settling calls on the command line',
  (start) => {
    let records: RecordPlace;
    let place: string;
    let namespace: string;
    let service: IdempotencyService;
    let tests = 0;
    const services: IdempotencyService[] = [];

    beforeAll(async () => {
      records = await start();
      place = records.place!;
      if (/^(?:redis|mongodb):/.test(place)) return;
      await createLockTables(databaseAt(place));
      await createLockTables(databaseAt(place), { only: 'journal' });
    });
    afterAll(() => records.stop());
    beforeEach(() => {
      namespace = `shop${(tests += 1)}`;
      service = application();
    });
    afterEach(() => Promise.all(services.splice(0).map((one) => one.close({ graceMs: 0 }))));

    function application(options: Partial<IdempotencyServiceOptions> = {}) {
      const store = place.startsWith('redis:')
        ? redisIdempotencyStore({ url: place, requirePersistence: false })
        : records.connect();
      const made = new IdempotencyService({ store, namespace, ...options });
      services.push(made);
      return made;
    }
    const cli = (...args: string[]) => runCommand([...args, '--namespace', namespace], addressOf(place));
    const json = async (...args: string[]) => JSON.parse((await cli(...args, '--json')).said);
    const revisionOf = async (...args: string[]) => (await json('show', ...args)).calls[0].revision as string;
    const change = async (command: string, key: string, ...args: string[]) =>
      cli(command, key, ...args, '--revision', await revisionOf(key), '--reason', 'asked the bank');

    const follow = (said: string, title: string, result?: string) => followAt(place, said, title, result);

    const timeout = (message = 'timeout') =>
      jest.fn((_input: unknown, _key: string): Promise<unknown> => Promise.reject(new Error(message)));
    const pay = (
      key: string | IdempotentCall,
      charge = timeout(),
      on = service,
      onUnknown: 'reject' | 'rerun' = 'reject',
    ) =>
      on
        .runOnce(key, {}, async (attempt) => ({
          booked: await attempt.step('charge', { card: 'tok_secret' }, charge, {
            onUnknown,
            ...(onUnknown === 'rerun' && { keyTtlMs: Infinity }),
          }),
        }))
        .catch((error: { code: string }) => error.code);
    const crash = (key: string | IdempotentCall) => crashOn(service, key);
    const retry = (key: string | IdempotentCall, on = service) => retryOn(on, key);

    it('lists an unfinished call, and lets it go on with the result of its step', async () => {
      const charge = timeout();
      await pay('payment:42', charge);
      expect(await pay('payment:42', charge)).toBe('IDEMPOTENCY_OUTCOME_UNKNOWN');

      expect((await cli('ls')).said).toContain(
        `Some calls are unfinished: npx nestjs-distributed-lock calls --namespace ${namespace}`,
      );
      expect((await cli('calls')).said).toMatch(
        /^AGE +KEY +METHOD +STEP +STATE +LAST ERROR\n\d+ m?s +payment:42 +payment:… +charge +needs an operator +\S/,
      );
      const { said } = await cli('show', 'payment:42');
      expect(said).toMatch(new RegExp(`Provider's key +${namespace}:payment:42:charge`));
      expect(said).not.toMatch(/tok_secret|No process holds/);

      expect(await follow(said, 'If the step has happened', '{"id":"ch_1"}')).toMatchObject({ code: 0 });
      expect(await pay('payment:42', charge)).toEqual({ booked: { id: 'ch_1' } });
      expect(charge).toHaveBeenCalledTimes(1);
      expect((await cli('calls')).said).toMatch(/^No call is unfinished\.\n/);
    });

    it('ends a call whose step has had no effect, and publishes the reason', async () => {
      await pay('payment:42');
      const { said } = await follow((await cli('show', 'payment:42')).said, 'If the step has had no effect');
      expect(said).toContain('The call has ended without an effect.');
      const charge = timeout().mockResolvedValue('ch_2');
      expect(await pay('payment:42', charge)).toEqual({ booked: 'ch_2' });
      expect(charge.mock.calls[0]?.[1]).toBe(`${namespace}:payment:42:charge#2`);

      const locks = new LockService({ namespace, stores: { default: lockStoreAt({ place }) } });
      const snapshot = await locks.runtime.inspector.snapshot().finally(() => locks.close(0));
      expect(snapshot?.past.settled).toMatchObject([{ key: 'payment:42', reason: 'asked the bank' }]);
    });

    it.each([
      [['resolve-step', '--step', 'charge', '--no-effect']],
      [['resolve-step', '--step', 'charge', '--result', '1']],
      [['recover']],
      [['resolve', '--result', '1']],
      [['forget']],
    ])('changes nothing with %j after the step was sent again', async ([command, ...args]) => {
      await pay('payment:42', timeout(), service, 'rerun');
      const revision = await revisionOf('payment:42');
      await pay('payment:42', timeout(), service, 'rerun');
      const before = await revisionOf('payment:42');
      const report = await cli(command!, 'payment:42', ...args, '--revision', revision, '--reason', 'late');
      expect(report).toMatchObject({
        code: 1,
        said: expect.stringMatching(/^Nothing was changed: the call has moved on/),
      });
      expect(await revisionOf('payment:42')).toBe(before);
    });

    it.each([
      [['resolve-step', '--step', 'charge'], /give the result as JSON/],
      [['resolve-step', '--step', 'charge', '--result', '{id:secret}'], /not valid JSON(?!.*secret)/],
      [['resolve-step', '--step', 'charge', '--result', '12345678901234567890'], /too large to be exact/],
      [['resolve-step', '--step', 'chrage', '--no-effect'], /name one of its steps: charge/],
      [['resolve-step', '--step', 'charge', '--no-effect', '--result', '1'], /only one of/],
      [['resolve', '--step', 'charge', '--result', '1'], /For one step, use resolve-step/],
      [['forget', '--reason', ' '], /give a reason/],
    ])('rejects %j', async ([command, ...args], complaint) => {
      await pay('payment:42');
      const revision = await revisionOf('payment:42');
      const report = await cli(command!, 'payment:42', '--revision', revision, '--reason', 'why', ...args);
      expect(report).toEqual({ code: 2, said: '', complained: expect.stringMatching(complaint) });
      expect(await revisionOf('payment:42')).toBe(revision);
    });

    it('shows the call instead of changing it without a revision', async () => {
      await pay('payment:42');
      expect(await json('forget', 'payment:42', '--reason', 'why')).toMatchObject({
        changed: false,
        calls: [{ key: 'payment:42', unfinished: { steps: { charge: 'unknown' } } }],
      });
    });

    it('shows the fields of earlier results without their values, and asks again for a result that lacks one', async () => {
      await pay(
        'payment:1',
        timeout().mockResolvedValue({ chargeId: 'ch_secret', fee: 3, 'lovelace@example.com': 1 }),
      );
      await pay(
        'payment:2',
        timeout().mockResolvedValue({ chargeId: 'ch_secret', 'lovelace@example.com': 1 }),
      );
      await pay('payment:42');
      const { said } = await cli('show', 'payment:42');
      expect(said).toMatch(/Expected result +an object with chargeId\n[^]*--result '\{"chargeId":…\}'/);
      expect(JSON.stringify(await json('show', 'payment:42'))).not.toMatch(/secret|lovelace/);
      expect(await follow(said, 'If the step has happened')).toMatchObject({ code: 2 });

      const resolve = (result: string, ...more: string[]) =>
        change('resolve-step', 'payment:42', '--step', 'charge', '--result', result, ...more);
      for (const result of ['{"id":"ch_1"}', '{"chargeId":null}', '"ch_1"', 'null'])
        expect(await resolve(result)).toMatchObject({
          code: 1,
          said: expect.stringMatching(/lacks chargeId[^]*--confirm/),
        });
      expect(await pay('payment:42')).toBe('IDEMPOTENCY_OUTCOME_UNKNOWN');
      expect(await resolve('{"chargeId":"ch_1","note":"by hand"}')).toMatchObject({ code: 0 });
      expect(await pay('payment:42')).toMatchObject({ booked: { chargeId: 'ch_1' } });
    });

    it('knows the fields of a step whose process has stopped during the request', async () => {
      await pay('payment:1', timeout().mockResolvedValue({ chargeId: 'ch_1' }));
      const sent = deferred();
      const hang = timeout().mockImplementation(() => new Promise(() => sent.resolve()));
      void pay('payment:42', hang);
      await sent.promise;
      const { entries } = await service.journals.list('', 1);
      expect((await service.journals.decode(entries[0]!)).call?.expected).toEqual({
        step: 'charge',
        shape: ['chargeId'],
      });
    });

    it.each([
      [['resolve-step', '--step', 'charge', '--no-effect'], /has confirmed the step "charge"/],
      [['resolve-step', '--step', 'charge', '--refused'], /has confirmed the step "charge"/],
      [['resolve-step', '--step', 'charge', '--result', '"ch_2"'], /has a stored result/],
      [['resolve-step', '--step', 'bonus', '--result', '1'], /is stored as refused/],
      [['forget'], /"mail" may have had an effect/],
    ])('asks again before %j contradicts what is stored', async ([command, ...args], doubt) => {
      await service
        .runOnce('payment:42', {}, async (attempt) => {
          await attempt.step('charge', {}, () => 'ch_1', { onUnknown: 'reject' });
          await attempt
            .step('bonus', {}, timeout(), { onUnknown: 'reject', isRefusal: () => true })
            .catch(() => undefined);
          await attempt.step('mail', {}, timeout(), { onUnknown: 'reject' });
        })
        .catch(() => undefined);
      const revision = await revisionOf('payment:42');
      expect(await change(command!, 'payment:42', ...args)).toMatchObject({
        code: 1,
        said: expect.stringMatching(doubt),
      });
      expect(await revisionOf('payment:42')).toBe(revision);
      expect(await change(command!, 'payment:42', ...args, '--confirm')).toMatchObject({ code: 0 });
      expect(await revisionOf('payment:42')).not.toBe(revision);
    });

    it('asks again before it forgets a completed call', async () => {
      await service.runOnce('payout:42', { onCrash: 'rerun' }, () => 'paid');
      expect(await change('forget', 'payout:42')).toMatchObject({
        code: 1,
        said: expect.stringContaining('a second time'),
      });
      expect(await retry('payout:42')).toBe('paid');
      await change('forget', 'payout:42', '--confirm');
      expect(await retry('payout:42')).toBe('ran');
    });

    it('ends an unfinished call with a result', async () => {
      await pay('payment:42');
      const resolve = (...more: string[]) =>
        change('resolve', 'payment:42', '--result', '"by hand"', ...more);
      expect(await resolve()).toMatchObject({
        code: 1,
        said: expect.stringMatching(/"charge" may have had an effect[^]*outcome of that step[^]*--confirm/),
      });
      expect(await service.unfinished()).toMatchObject([{ steps: { charge: 'unknown' } }]);
      expect((await resolve('--confirm')).said).toContain('never run');
      expect(await pay('payment:42')).toBe('by hand');
      expect((await json('calls')).calls).toEqual([]);
    });

    const chargeWithoutBooking = () =>
      service
        .runOnce('payment:42', {}, async (attempt) => {
          await attempt.step('charge', {}, () => 'ch_1', { onUnknown: 'reject' });
          throw new Error('the ledger is closed');
        })
        .catch(() => undefined);

    it('asks again before it ends a call that can still book its done step', async () => {
      await chargeWithoutBooking();
      expect(await change('resolve', 'payment:42', '--result', '1')).toMatchObject({
        code: 1,
        said: expect.stringMatching(/"charge" is done[^]*--confirm/),
      });
      expect(await service.unfinished()).toHaveLength(1);
    });

    it('says that forget keeps a done step', async () => {
      await chargeWithoutBooking();
      expect((await change('forget', 'payment:42')).said).toBe(
        "Only its unknown steps are forgotten. A client's retry continues the call. Done steps stay, and are not sent again.\n",
      );
      expect(await service.unfinished()).toMatchObject([{ steps: { charge: 'done' } }]);
    });

    it('says that it cannot check a result whose fields are not known', async () => {
      await pay('payment:42');
      const { said } = await cli('show', 'payment:42');
      expect(said).toMatch(
        /Expected result .*not known.*cannot be checked.*exactly what the step's function/,
      );
      expect(await follow(said, 'If the step has happened', '{"id":1}')).toMatchObject({
        code: 0,
        said: expect.stringContaining('cannot be checked'),
      });
    });

    it('shows a call while the lock store is down', async () => {
      await pay('payment:42');
      const args = ['show', 'payment:42', '--namespace', namespace, '--idempotency-store', addressOf(place)];
      const store = `redis://127.0.0.1:${await freePort()}`;
      expect(await runCommand(args, store)).toMatchObject({
        code: 1,
        said: expect.stringMatching(/^The lock could not be read: .*\n\nThe call "payment:42" is unfinished/),
      });
    });

    it('says first that it has found nothing to change, and where it has looked', async () => {
      const { code, said } = await cli('recover', 'payment:42', '--revision', 'abc', '--reason', 'why');
      expect([code, said.split('\n')[0]]).toEqual([
        1,
        expect.stringMatching(`^Nothing was changed: no call was found. Looked at .*"${namespace}"`),
      ]);
    });

    it('says that a call is completed if its settlement is repeated, and does not offer to forget it', async () => {
      await pay('payment:42');
      const shown = (await cli('show', 'payment:42')).said;
      await follow(shown, 'If the step has happened', '"ch_1"');
      await pay('payment:42');
      const { code, said } = await follow(shown, 'If the step has happened', '"ch_1"');
      expect([code, said.split('\n')[0]]).toEqual([1, 'Nothing was changed: the call is already completed.']);
      expect(said).not.toContain('forget');
      const again = await change('resolve-step', 'payment:42', '--step', 'charge', '--result', '1');
      expect(again.complained).toBe('Nothing was changed: the call is already completed.\n');
    });

    it("finds an unfinished call by the provider's key", async () => {
      for (const key of ['payment:4', 'payment:42']) await pay(key);
      for (const command of ['show', 'calls'])
        expect((await json(command, `${namespace}:payment:4:charge`)).calls).toMatchObject([
          { key: 'payment:4' },
        ]);
    });

    it('takes an id that begins with a dash, and says how to write such a key', async () => {
      const idOf = (key: string) => identify(key, new KeySpace({ namespace })).id;
      const key = Array.from({ length: 2_000 }, (_, i) => `payment:${i}`).find((one) =>
        idOf(one).startsWith('-'),
      )!;
      await pay(key);
      expect((await json('show', idOf(key))).calls).toMatchObject([{ key }]);
      await pay('-x');
      expect((await cli('show', '-x')).complained).toContain('last, after --');
      const { said } = await runCommand(['show', '--namespace', namespace, '--', '-x'], addressOf(place));
      expect(await follow(said, 'If the step has had no effect')).toMatchObject({ code: 0 });
    });

    it('finds a running record, and leaves it alone', async () => {
      const said = await service.runOnce('payout:42', {}, async () => [
        (await cli('show', 'The same call for "payout:42" is in progress')).said,
        (await change('forget', 'payout:42')).said,
      ]);
      expect(said).toEqual([
        expect.stringMatching(/^The call "payout:42": running\./),
        expect.stringMatching(/^Nothing was changed: an attempt is in progress/),
      ]);
    });

    it.each([
      ['lapsed', 0],
      ['abandoned', 1],
    ])('resolves and forgets %s records', async (state, retries) => {
      for (const key of ['payout:1', 'payout:2']) {
        await crash(key);
        for (let i = 0; i < retries; i += 1) await retry(key);
      }
      expect((await json('show', 'payout:1')).calls).toMatchObject([{ record: { state } }]);
      await change('resolve', 'payout:1', '--result', '{"id":7}');
      await change('forget', 'payout:2');
      expect([await retry('payout:1'), await retry('payout:2')]).toEqual([{ id: 7 }, 'ran']);
    });

    it('keeps a record that a retry has completed since it was shown', async () => {
      await crash('payout:42');
      const revision = await revisionOf('payout:42');
      await service.runOnce('payout:42', { onCrash: 'rerun' }, () => 'paid');
      expect(await cli('forget', 'payout:42', '--revision', revision, '--reason', 'late')).toMatchObject({
        code: 1,
      });
      expect(await retry('payout:42')).toBe('paid');
    });

    it('keeps a record that a retry completes between the check and the change', async () => {
      await crash('payout:42');
      const store = records.connect();
      const { inspector } = application({ store });
      const [shown] = await inspector.find({ key: 'payout:42' });
      const stale = await store.read(shown!.id, 5_000);
      await service.runOnce('payout:42', { onCrash: 'rerun' }, () => 'paid');
      jest.spyOn(store, 'read').mockResolvedValue(stale);
      const forget = { action: 'forget', revision: shown!.revision, reason: 'late' } as const;
      expect(await inspector.change({ key: shown!.id }, forget)).toMatchObject({ outcome: 'moved-on' });
      expect(await retry('payout:42')).toBe('paid');
    });

    it("finds a call by route and client key, and by a tenant's key alone", async () => {
      const ofClient = { key: 'my-first', operation: 'POST /invoices/:id/pay', caller: '7' };
      await crash(ofClient);
      const shown = await cli('show', 'my-first', '--operation', ofClient.operation, '--caller', '7');
      await follow(shown.said, 'If the work was done', '"paid"');
      expect(await retry(ofClient)).toBe('paid');

      const tenants = application({ tenant: () => 'acme' });
      await pay('payment:GTC%2F1', timeout(), tenants);
      await follow((await cli('show', 'payment:GTC/1')).said, 'If the step has happened', '"ch_1"');
      expect(await pay('payment:GTC%2F1', timeout(), tenants)).toEqual({ booked: 'ch_1' });
    });

    it('needs the encryption for an encrypted call, and publishes no key', async () => {
      const encrypted = application({ encryption });
      await pay('payment:42', timeout(), encrypted);
      expect((await cli('calls')).said).toMatch(/unreadable[^]*--encryption FILE/);
      expect(await change('forget', 'payment:42')).toMatchObject({ code: 2 });

      const { said } = await cli('show', 'payment:42', '--encryption', ENCRYPTION);
      await follow(said, 'If the step has happened', '"ch_1"');
      expect(await pay('payment:42', timeout(), encrypted)).toEqual({ booked: 'ch_1' });
      const locks = new LockService({ namespace, stores: { default: lockStoreAt({ place }) } });
      const snapshot = await locks.runtime.inspector.snapshot().finally(() => locks.close(0));
      expect(snapshot?.past.settled).toMatchObject([{ key: '' }]);
    });

    it('prints keys and errors as text', async () => {
      await pay('payment:\u001b[2J\n"x', timeout('bad\n\u001b[31mgateway'));
      const listed = (await cli('calls')).said;
      const shown = (await cli('show', (await json('calls')).calls[0].id.replace(/^-/, '\\u002d'))).said;
      expect(listed).toContain('bad\\u000a\\u001b[31mgateway');
      expect(listed + shown).not.toContain('\u001b');
      expect(await follow(shown, 'If the step has had no effect')).toMatchObject({ code: 0 });
    });

    it('lists many calls in pages', async () => {
      for (let i = 0; i < 11; i += 1)
        await Promise.all(Array.from({ length: 10 }, (_, j) => pay(`payment:${i}-${j}`)));
      const first = await json('calls');
      const second = await json('calls', '--after', first.next);
      expect([first.calls.length, second.calls.length, second.next]).toEqual([100, 10, null]);
      expect(new Set([...first.calls, ...second.calls].map(({ key }) => key)).size).toBe(110);
      expect(await cli('calls', '--after', 'page 2')).toMatchObject({ code: 2 });
    });

    it('counts the records with an unknown outcome by method, and no others', async () => {
      for (let i = 0; i < 11; i += 1)
        await Promise.all(Array.from({ length: 50 }, (_, j) => crash(`transfer:${i}-${j}`)));
      await crash('refund:1');
      await retry('refund:1');
      await retry('refund:2');
      await pay('refund:3');
      const { methods } = await service.runOnce('refund:4', {}, () => json('calls', '--scan'));
      expect(methods).toEqual(
        expect.arrayContaining([
          { method: 'transfer:…', count: 550 },
          { method: 'refund:…', count: 1 },
        ]),
      );
    });

    it('logs a takeover after a lost lease, and not the retry of a failed step', async () => {
      const warn = jest.spyOn(process, 'emitWarning').mockImplementation();
      const lost = new IdempotencyLeaseLostError('lost', { reason: 'expired' });
      await service.runOnce('payout:42', {}, () => Promise.reject(lost)).catch(() => undefined);
      for (let i = 0; i < 2; i += 1) await pay('payment:42', timeout(), service, 'rerun');
      await service.runOnce('payout:42', { onCrash: 'rerun' }, () => 'paid');
      const warnings = warn.mock.calls.filter(([, options]) => Object(options).code === 'CALL_TAKEN_OVER');
      warn.mockRestore();
      expect(warnings).toEqual([
        [expect.stringContaining('"payout:42"'), expect.objectContaining({ code: 'CALL_TAKEN_OVER' })],
      ]);
    });

    it('starts no recovery in a process that only settles calls', async () => {
      await pay('payment:42');
      const office = application();
      const plan = jest.spyOn(office.sweeps, 'plan');
      const [call] = await office.unfinished();
      expect(await office.resolveStep(call!, 'charge', { completed: 1 })).toBe('resolved');
      expect(plan).not.toHaveBeenCalled();
    });
  },
);

describeOn(['redis', 'postgres'], 'The command line with 500 stopped calls of two tenants', (start) => {
  const KEYS = Array.from({ length: 250 }, (_, i) => `payout:${String(i).padStart(3, '0')}`);
  const CALLS = KEYS.flatMap((key) => ['acme', 'globex'].map((tenant) => ({ key, tenant })));
  type Named = (typeof CALLS)[number];
  const namesOf = (calls: Named[]) => calls.map(({ key, tenant }) => `${key} ${tenant}`).toSorted();

  let records: RecordPlace;
  let namespace: string;
  let service: IdempotencyService;
  let tests = 0;

  beforeAll(async () => {
    records = await start();
    if (!records.place!.startsWith('redis:')) await createLockTables(databaseAt(records.place!));
  });
  afterAll(() => records.stop());
  beforeEach(async () => {
    namespace = `shop${(tests += 1)}`;
    service = new IdempotencyService({ store: records.connect(), namespace, tenant: () => undefined });
    const warn = jest.spyOn(process, 'emitWarning').mockImplementation();
    for (let i = 0; i < CALLS.length; i += 50)
      await Promise.all(CALLS.slice(i, i + 50).map((call) => crashOn(service, call)));
    await service.unfinished(); // It waits until each call is logged.
    warn.mockRestore();
  });
  afterEach(() => service.close({ graceMs: 0 }));

  const cli = (...args: string[]) => runCommand([...args, '--namespace', namespace], records.place!);
  const json = async (...args: string[]) => JSON.parse((await cli(...args, '--json')).said);
  const follow = (said: string, title: string, result?: string) =>
    followAt(records.place!, said, title, result);
  const retry = (call: Named) => retryOn(service, call);

  async function pages() {
    const all = [await json('calls')];
    while (all.at(-1).next) all.push(await json('calls', '--after', all.at(-1).next));
    return all.map(({ calls }) => calls as Named[]);
  }

  it('lists each of them once, in five pages', async () => {
    const listed = await pages();
    expect(listed.map(({ length }) => length)).toEqual([100, 100, 100, 100, 100]);
    expect(namesOf(listed.flat())).toEqual(namesOf(CALLS));
  });

  it('skips none on the next page, after calls of the first one were settled', async () => {
    const [first, second] = (await pages()) as [Named[], Named[]];
    const { next } = await json('calls');
    for (const { key, tenant } of [first[0]!, second[0]!, first[1]!]) await service.forget({ key, tenant });
    const { calls } = await json('calls', '--after', next);
    expect(namesOf(calls.slice(0, -1))).toEqual(namesOf(second.slice(1)));
  });

  it('searches all of them, and says if it may have left some out', async () => {
    const found = await json('calls', 'out:24');
    expect(namesOf(found.calls)).toEqual(namesOf(CALLS.slice(-20)));
    expect(found.mayHaveMore).toBe(false);
    expect((await cli('calls', 'out:24')).said).not.toContain('More calls may match');

    expect(await json('calls', 'globex')).toMatchObject({
      calls: Array(100).fill({ tenant: 'globex' }),
      mayHaveMore: true,
    });
    const { said } = await cli('calls', 'globex');
    expect((await follow(said, 'More calls may match')).said).toContain('Next page: ');
  });

  it('resolves and forgets the latest, and leaves the other tenant alone', async () => {
    const key = KEYS.at(-1)!;
    const [ofAcme, ofGlobex] = CALLS.slice(-2) as [Named, Named];
    const shown = async (tenant: string) => (await cli('show', key, '--tenant', tenant)).said;
    expect(namesOf((await json('show', key)).calls)).toEqual(namesOf([ofAcme, ofGlobex]));

    expect(await follow(await shown('acme'), 'If the work was done', '"paid"')).toMatchObject({
      code: 0,
    });
    expect((await json('show', key)).calls).toMatchObject([ofGlobex]);
    expect(await follow(await shown('globex'), 'To let the next call')).toMatchObject({ code: 0 });
    expect((await pages()).flat()).toHaveLength(498);
    expect([await retry(ofAcme), await retry(ofGlobex), await retry(CALLS[0]!)]).toEqual([
      'paid',
      'ran',
      'IDEMPOTENCY_OUTCOME_UNKNOWN',
    ]);
  });
});

describeOnDatabases(
  ['postgres', 'mariadb', 'sqlite'],
  'The command line without the table for steps',
  (start) => {
    it('lists no call, shows records, and creates no table', async () => {
      const database = await start();
      const service = new IdempotencyService({ store: idempotencyStoreAt(database.place) });
      try {
        await createLockTables(database.source());
        const source = await database.connect();
        await source.query('DROP TABLE IF EXISTS idempotency_record_journal');
        await service.runOnce('payout:42', { onCrash: 'rerun' }, () => 'paid');
        const cli = (...args: string[]) => runCommand(args, addressOf(database.place));
        expect(await cli('calls')).toMatchObject({ code: 0, said: expect.stringMatching(/^No call /) });
        expect((await cli('show', 'payout:42')).said).toMatch(/^The call "payout:42": done\./);
        await expect(source.query('SELECT 1 FROM idempotency_record_journal')).rejects.toThrow(
          /does not exist|doesn't exist|no such table/,
        );
      } finally {
        await service.close({ graceMs: 0 });
        await database.stop();
      }
    });
  },
);
