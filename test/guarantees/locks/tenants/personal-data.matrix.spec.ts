/* Sends marked values through an application, and compares the places where they appear with the table of SECURITY.md. */
import { randomBytes } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { inspect } from 'node:util';

import { Controller, HttpException, Inject, Injectable, Module, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import {
  aesGcmEncryption,
  type Attempt,
  CurrentAttempt,
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
import { createLockTables, DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { REPOSITORY } from '../../../architecture/repository-files.js';
import { describeOnDatabases } from '../../../support/databases.js';
import { eventually } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { Invoice } from '../../idempotency/payments/shop.js';

const MARKS = {
  'A lock key': 'marked-lock',
  'A tenant': 'marked-tenant',
  'A business key': 'marked-business',
  "A client's key and caller": 'marked-client',
  'A result or response': 'marked-response',
  'An error that is replayed': 'marked-final',
  'The arguments of a method with `recover`': 'marked-argument',
  'The result of a step': 'marked-step',
  'The result of `attempt.transaction()`': 'marked-transaction',
  'The error of a call with steps': 'marked-error',
  "The error of a stopped call, and its provider's host": 'marked-cause',
  "An operator's reason": 'marked-reason',
  "A request's body, cookies and `Authorization`": 'marked-request',
  'The input of a step': 'marked-input',
};
const PLACES = {
  lock_lease: 'Locks',
  lock_fence: 'Locks',
  lock_process: 'Locks',
  idempotency_record: 'Records',
  idempotency_record_journal: 'Journal',
};

type Text = { place: string; text: string };

/** The first table of SECURITY.md, as a list of `data in place`. */
function documented(isEncrypted: boolean): string[] {
  const [table] = /^(?:\|.*\n)+/m.exec(readFileSync(join(REPOSITORY, 'SECURITY.md'), 'utf8'))!;
  const [head, , ...rows] = table.split('\n').map((line) => line.split('|').map((cell) => cell.trim()));
  const isReadable = (cell: string) => cell === 'plain' || (cell === 'optional' && !isEncrypted);
  return rows
    .flatMap((row) => row.flatMap((cell, i) => (isReadable(cell) ? `${row[1]} in ${head![i]}` : [])))
    .sort();
}

function foundIn(texts: Text[]): string[] {
  const found = Object.entries(MARKS).flatMap(([data, mark]) =>
    texts.filter(({ text }) => text.includes(mark)).map(({ place }) => `${data} in ${place}`),
  );
  return [...new Set(found)].sort();
}

/** Keeps each version of each row in the table `written`, as change data capture would. */
async function captureWrites(admin: DataSource, places: Record<string, string>): Promise<void> {
  await createLockTables(admin);
  await createLockTables(admin, { only: 'journal' });
  await admin.query(`CREATE TABLE written (place text, text text);
    CREATE FUNCTION capture() RETURNS trigger LANGUAGE plpgsql AS
      'BEGIN INSERT INTO written VALUES (TG_ARGV[0], NEW::text); RETURN NULL; END'`);
  for (const [table, place] of Object.entries(places))
    await admin.query(
      `CREATE TRIGGER capture AFTER INSERT OR UPDATE ON ${table} FOR EACH ROW EXECUTE FUNCTION capture('${place}')`,
    );
}

async function runSteps(attempt: Attempt): Promise<object> {
  const options = { onUnknown: 'reject' } as const;
  await attempt.transaction('reserve', () => Promise.resolve('marked-transaction'));
  await attempt.step('hold', 'marked-input', () => Promise.resolve({ id: 'marked-step' }), options);
  await attempt.step('charge', 'marked-input', () => Promise.reject(new Error('marked-error')), options);
  return { receipt: 'marked-response' };
}

@Injectable()
class Billing {
  @Idempotent('payment:<requestId>', { recover: true })
  @Locked('invoice:<id>')
  async pay(id: string, requestId: string, _card: string, @CurrentAttempt() attempt?: Attempt) {
    return runSteps(attempt!);
  }

  @Idempotent('payout:<1>')
  @Locked('invoice:<0>')
  async payOut(_id: string, _requestId: string) {
    throw Object.assign(new Error('marked-cause'), { outcome: 'unknown' });
  }
}

const caller = () => 'marked-client-user';

@Controller()
class Routes {
  constructor(@Inject(Billing) private readonly billing: Billing) {}

  @Post('service')
  service() {
    return this.billing.pay('marked-lock', 'marked-business', 'marked-argument');
  }

  @Post('steps')
  @Idempotent({ caller })
  async steps(@CurrentAttempt() attempt?: Attempt) {
    return runSteps(attempt!);
  }

  @Post('rejected')
  @Idempotent({
    caller,
    finalErrors: { describe: String, revive: (text) => new HttpException(String(text), 402) },
  })
  async rejected() {
    throw new HttpException('marked-final', 402);
  }
}

describeOnDatabases(['postgres'], 'Personal data', (start) => {
  const opened = new Opened();

  async function boot(isEncrypted: boolean) {
    const [store, own] = [opened.server(await start()), opened.server(await start())];
    const admins = [
      await store.connect(),
      await own.connect({ entities: [Invoice], synchronize: true }),
    ] as const;
    await captureWrites(admins[0], PLACES);
    await captureWrites(admins[1], { ...PLACES, idempotency_record: 'Markers' });
    const texts: Text[] = [];
    const into =
      (place: string) =>
      (...values: unknown[]) =>
        void texts.push({ place, text: inspect(values, { depth: null, maxStringLength: null }) });
    const [log, trace] = [into('Logs'), into('Traces')];
    const startSpan = (name: string, options: unknown) => (
      trace(name, options),
      { setStatus: trace, end: trace }
    );
    @Module({
      imports: [
        TypeOrmModule.forRoot({ type: 'postgres', url: own.place, entities: [Invoice] }),
        DistributedLockModule.forRoot({
          store: store.place,
          namespace: 'shop',
          tenant: () => 'marked-tenant',
          idempotency: {
            enterTenant: (_, run) => run(),
            ...(isEncrypted && { encryption: aesGcmEncryption([randomBytes(32).toString('base64')]) }),
          },
        }),
        DistributedLockTypeOrmModule.forRoot(),
        LockMetricsModule.forRoot({ tracer: { startSpan } }),
      ],
      controllers: [Routes],
      providers: [Billing],
    })
    class Shop {}
    const logger = { log, warn: log, error: log, debug: log, verbose: log };
    const app = await NestFactory.create(Shop, { logger, abortOnError: false, forceCloseConnections: true });
    opened.atEnd(() => app.close());
    await app.listen(0, '127.0.0.1');
    const post = async (path: string) => {
      const headers = {
        'Idempotency-Key': 'marked-client-key',
        Authorization: 'Bearer marked-request',
        Cookie: 'session=marked-request',
      };
      const body = new URLSearchParams({ name: 'marked-request' });
      return (await fetch(`${await app.getUrl()}/${path}`, { method: 'POST', headers, body })).status;
    };
    const written = async () =>
      (await Promise.all(admins.map((one) => one.query<Text[]>('TABLE written')))).flat();
    return {
      app,
      post,
      store: admins[0],
      show: into('Operators'),
      allTexts: async () => [...texts, ...(await written())],
    };
  }

  it.each([false, true])(
    'is only where SECURITY.md says, and can be erased (encryption: %s)',
    async (isEncrypted) => {
      const { app, post, store, show, allTexts } = await boot(isEncrypted);
      const [calls, locks] = [app.get(IdempotencyService), app.get(LockService)];
      expect(await post('rejected')).toBe(402);
      for (const path of ['service', 'steps']) expect(await post(path)).toBeGreaterThan(400);

      const { calls: unfinished } = await calls.inspector.page('', 10);
      expect(unfinished).toHaveLength(2);
      show(unfinished);
      for (const { id, revision } of unfinished) {
        const change = {
          action: 'completed',
          step: 'charge',
          result: 'null',
          reason: 'marked-reason',
          revision,
          isRemote: true,
        } as const;
        expect(await calls.inspector.change({ key: id }, change)).toMatchObject({ outcome: 'changed' });
      }
      // A recovery may be at work on the same call.
      for (const path of ['service', 'steps'])
        await eventually(async () => expect(await post(path)).toBe(201));
      await expect(app.get(Billing).payOut('marked-lock', 'marked-business')).rejects.toThrow('marked-cause');
      show(await calls.unfinished());
      const lost = locks.withLock('invoice:marked-lock', async () => {
        await eventually(async () =>
          expect(JSON.stringify(await locks.runtime.inspector.snapshot())).toContain('marked-lock'),
        );
        show(await locks.runtime.inspector.snapshot());
        for (const lease of locks.runtime.leases) lease.lose('expired');
      });
      await expect(lost).rejects.toMatchObject({ code: 'LEASE_LOST' });
      expect(foundIn(await allTexts())).toEqual(documented(isEncrypted));

      const ofClient = (operation: string) => ({ key: 'marked-client-key', caller: caller(), operation });
      for (const call of [
        'payment:marked-business',
        'payout:marked-business',
        ofClient('POST /steps'),
        ofClient('POST /rejected'),
      ])
        expect(await calls.forget(call)).toBe('forgotten');
      const left = 'SELECT body FROM idempotency_record UNION SELECT body FROM idempotency_record_journal';
      expect(
        await store.query(`SELECT body FROM (${left}) bodies WHERE body NOT IN ('', 'p{"steps":[]}')`),
      ).toEqual([]);
    },
  );
});
