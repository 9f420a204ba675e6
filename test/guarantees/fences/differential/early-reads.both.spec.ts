// Checks that a program that loads a row before its lock loses no update. Its write may be rejected only if a second
// writer has set the same column. `PROGRAMS`, `FIRST_PROGRAM` and `SEED` choose the programs.
import { isDeepStrictEqual } from 'node:util';

import { Controller, Global, Module, Post, UseGuards } from '@nestjs/common';
import { LockService } from 'nestjs-distributed-lock';
import { createLockTables, DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import request from 'supertest';
import { DataSource } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { elsewhere } from '../../../support/owners.js';
import { Applications } from '../../checks/application.js';
import { programCount } from '../../../support/suites.js';
import {
  CRITERIA,
  type EarlyRead,
  ENTITIES,
  generateEarlyRead,
  OPENINGS,
  overwritesChange,
  READERS,
  type RichWallet,
  type Scene,
  SECOND_WRITERS,
  STALE_WRITES,
  type Wallet,
  WRITES,
} from './early-reads.js';

const PROGRAMS = programCount({ short: 20, full: 50 });
const FIRST = Number(process.env['FIRST_PROGRAM'] ?? 0);

const apart = <T>(work: () => Promise<T>) =>
  new Promise<T>((done) => elsewhere(() => setImmediate(() => done(work()))));
const load = ({ manager, entity, id }: Scene) => manager.findOneByOrFail(entity, { id });

function lockedPart(program: EarlyRead, scene: Scene, old: Wallet): Promise<unknown> {
  const work = async (manager = scene.manager) => {
    await OPENINGS[program.opening]({ ...scene, manager });
    await WRITES[program.write]({ ...scene, manager }, old, CRITERIA[program.criteria](old));
  };
  return program.inTransaction ? scene.manager.transaction(work) : work();
}

describeOnDatabases(
  ['postgres', 'mariadb', 'mysql', 'sqlite'],
  'a row that is loaded before its lock',
  (start) => {
    let database: TestDatabase;
    let plain: DataSource;
    let rows = 0;

    beforeAll(async () => {
      database = await start();
      plain = await database.connect({ entities: Object.values(ENTITIES), synchronize: true });
      await createLockTables(plain);
    });
    afterAll(() => plain.destroy().then(() => database.stop()));

    async function newRow({ entity }: EarlyRead): Promise<Scene> {
      const scene = { manager: plain.manager, entity: ENTITIES[entity], id: ++rows };
      await plain.manager.insert(scene.entity, { id: scene.id, tags: ['a'] } as object);
      return scene;
    }

    async function stateOf(scene: Scene) {
      const { name, status, balance, visits, tags } = (await load(scene)) as RichWallet;
      return { name, status, balance, visits, tags };
    }

    /**
     * The reference result, from a serial run without the library. `untouched` is the row after the second writer, and
     * `written` is the row after the whole program has then run too.
     */
    async function serialRun(program: EarlyRead) {
      const scene = await newRow(program);
      if (program.secondWriter) await SECOND_WRITERS[program.secondWriter](scene);
      const untouched = await stateOf(scene);
      await lockedPart(program, scene, await load(scene));
      return { untouched, written: await stateOf(scene) };
    }

    describe('with the guard', () => {
      const apps = new Applications();
      let run: (program: EarlyRead) => Promise<{ outcome: string; row: Awaited<ReturnType<typeof stateOf>> }>;

      beforeAll(async () => {
        const dataSource = await database.connect({ entities: Object.values(ENTITIES) });
        apps.later(() => dataSource.destroy());
        let current: { read(): Promise<unknown>; write(): Promise<string> };
        const readAndWrite = async () => {
          await current.read();
          return current.write();
        };
        @Controller()
        class Routes {
          @Post('guarded')
          @UseGuards({ canActivate: async () => Boolean(await current.read()) })
          guarded() {
            return current.write();
          }

          @Post('webhook')
          webhook() {
            return readAndWrite();
          }
        }
        @Global()
        @Module({ providers: [{ provide: DataSource, useValue: dataSource }], exports: [DataSource] })
        class Data {}
        const imports = [Data, apps.root(), DistributedLockTypeOrmModule.forRoot()];
        const app = await apps.boot({ imports, controllers: [Routes] });
        await app.listen(0, '127.0.0.1');
        const locks = app.get(LockService);
        const post = async (path: string) => (await request(app.getHttpServer()).post(path)).text;
        const readers = {
          'an ownership guard': () => post('/guarded'),
          'a webhook': () => post('/webhook'),
          'a job': () => apart(readAndWrite),
          'a locked job': () => apart(() => locks.withLock('nightly', readAndWrite)),
          'a test': readAndWrite,
        };

        run = async (program) => {
          const row = await newRow(program);
          const scene = { ...row, manager: dataSource.manager };
          const { secondWriter, isInSameContext } = program;
          const key = `wallet:${scene.id}`;
          const second = async () =>
            secondWriter && locks.withLock(key, () => SECOND_WRITERS[secondWriter](scene));
          let old: Wallet;
          current = {
            read: async () => (old = await load(scene)),
            async write() {
              return (isInSameContext ? second() : apart(second))
                .then(() => locks.withLock(key, () => lockedPart(program, scene, old)))
                .then(
                  () => 'written',
                  (error) => error.code ?? String(error),
                );
            },
          };
          return { outcome: await readers[program.reader](), row: await stateOf(row) };
        };
      });
      afterAll(() => apps.close());

      it(
        'gives the row of a serial run without the library, or is rejected after a second writer',
        async () => {
          const differences = [];
          for (let index = FIRST; index < FIRST + PROGRAMS; index++) {
            const program = generateEarlyRead(index);
            const { untouched, written } = await serialRun(program);
            const actual = await run(program);
            const keepsVisit = program.opening === 'counts a visit' && !program.inTransaction;
            const allowed = [{ outcome: 'written', row: written }];
            if (overwritesChange(program))
              allowed.push({ outcome: 'UNFENCED_WRITE', row: { ...untouched, visits: Number(keepsVisit) } });
            if (!allowed.some((one) => isDeepStrictEqual(one, actual)))
              differences.push(JSON.stringify({ index, program, actual, written }));
          }
          expect(differences).toEqual([]);
        },
        90_000 + PROGRAMS * 1_000,
      );

      const simple = { entity: 'RichWallet', opening: 'nothing', criteria: 'id' } as const;

      it.each(Object.keys(STALE_WRITES) as EarlyRead['write'][])(
        'runs a method that %s, and rejects it after a withdrawal',
        async (write) => {
          const program = {
            ...simple,
            entity: 'Wallet',
            reader: 'a job',
            criteria: 'id and tenant',
            write,
          } as const;
          expect((await run({ ...program, entity: 'RichWallet' })).outcome).toBe('written');
          expect(await run({ ...program, secondWriter: 'withdraws' })).toMatchObject({
            outcome: 'UNFENCED_WRITE',
            row: { balance: 70 },
          });
        },
      );

      describe.each(READERS)('by %s', (reader) => {
        it.each([
          ['updates to a constant', { status: 'CLOSED' }],
          ['updates from a DTO', { name: 'new' }],
        ] as const)(
          'lets a locked method run that %s, unless it overwrites the change of a second writer',
          async (write, row) => {
            const program = { ...simple, reader, write, secondWriter: 'withdraws and freezes' } as const;
            const changed = { name: 'old name', status: 'FROZEN', balance: 70 };
            const passes = !overwritesChange(program);

            expect(await run({ ...simple, reader, write })).toMatchObject({ outcome: 'written', row });
            expect(await run(program)).toMatchObject(
              passes
                ? { outcome: 'written', row: { ...changed, ...row } }
                : { outcome: 'UNFENCED_WRITE', row: changed },
            );
          },
        );
      });
    });
  },
);
