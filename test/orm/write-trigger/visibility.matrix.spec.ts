/* What `doctor` and the boot of the TypeORM guard say about installed triggers. */
import { randomBytes } from 'node:crypto';

import { Logger } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { DistributedLockModule } from 'nestjs-distributed-lock';
import {
  createLockTables,
  DistributedLockTypeOrmModule,
  installWriteTriggerSql,
  removeWriteTriggerSql,
} from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { describeOnEachDatabase, type TestDatabase } from '../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { Opened } from '../../support/opened.js';
import { runCommand } from '../../support/processes/command-line.js';
import { urlOf } from '../bank.js';

const entities = [Invoice, InvoiceLine, Label];

describeOnEachDatabase('an installed trigger', (start, dialect, kind) => {
  const opened = new Opened();
  let database: TestDatabase;
  let admin: DataSource;

  beforeAll(async () => {
    database = await start();
    admin = await database.connect({ entities, synchronize: true });
    await createLockTables(admin);
  });
  afterAll(() => database.stop());

  async function send(statements: readonly string[]): Promise<void> {
    for (const sql of statements) await admin.query(sql);
  }

  async function install(table: string, options = {}): Promise<void> {
    await send(installWriteTriggerSql(dialect, table, options));
    opened.atEnd(() => send(removeWriteTriggerSql(dialect, table)));
  }

  async function doctor(url = dialect === 'sqlite' ? `sqlite:${database.place}` : urlOf(database)) {
    const { code, said, complained } = await runCommand(['doctor', '--fence', url], url);
    expect({ code, said, complained }).toMatchObject({ code: 0, complained: '' });
    return said.split('\n').filter((line) => line.includes('write trigger'));
  }

  async function bootWarnings(options: object = {}): Promise<string[]> {
    const source = await database.connect({ entities, ...options });
    const warn = jest.spyOn(Logger.prototype, 'warn').mockImplementation(() => undefined);
    const imports = [
      {
        module: class Database {},
        global: true,
        providers: [{ provide: DataSource, useValue: source }],
        exports: [DataSource],
      },
      DistributedLockModule.forRoot({ store: 'memory:' }),
      DistributedLockTypeOrmModule.forRoot(),
    ];
    await (await (await Test.createTestingModule({ imports }).compile()).init()).close();
    await source.destroy();
    const lines = warn.mock.calls.map(([line]) => String(line));
    warn.mockRestore();
    return lines.filter((line) => line.includes('TRIGGER_WITHOUT_FENCED_BY'));
  }

  it('gets no note from doctor if it is missing, or rejects writes', async () => {
    expect(await doctor()).toEqual([]);
    await install('invoice');
    expect(await doctor()).toEqual([]);
  });

  it('causes a warning at boot only if its entity lacks @FencedBy', async () => {
    await install('invoice');
    expect(await bootWarnings()).toEqual([]);
    await install('label');
    const warnings = [expect.stringMatching(/table label .* Label /)];
    expect(await bootWarnings()).toEqual(warnings);
    expect(await bootWarnings({ entities: [Label] })).toEqual(warnings);
  });

  if (dialect === 'postgres')
    it('is named by doctor if it rejects nothing', async () => {
      await send(['CREATE SCHEMA other', 'CREATE TABLE other.label (id int)']);
      await install('other.label', { key: 'label:<id>', observe: true });
      await install('invoice');
      await send(['ALTER TABLE invoice DISABLE TRIGGER USER']);
      expect(await doctor()).toEqual([
        expect.stringContaining('on other.label that is observing'),
        expect.stringContaining('on public.invoice that is disabled'),
      ]);
      expect(await bootWarnings()).toEqual([]);
      expect(await bootWarnings({ entities: [Label], schema: 'public' })).toEqual([]);
      expect(await bootWarnings({ entities: [Label], schema: 'other' })).toHaveLength(1);
    });

  if (dialect !== 'sqlite')
    it('fails neither doctor nor the boot of a user that may not see it', async () => {
      await install('label');
      const url = new URL(urlOf(database));
      const user = (url.username = `user_${randomBytes(4).toString('hex')}`);
      const isPostgres = dialect === 'postgres';
      const tables = isPostgres ? 'ALL TABLES IN SCHEMA public' : `${url.pathname.slice(1)}.*`;
      await send([`CREATE USER ${user}`, `GRANT SELECT, INSERT, UPDATE, DELETE ON ${tables} TO ${user}`]);
      opened.atEnd(() => send([...(isPostgres ? [`DROP OWNED BY ${user}`] : []), `DROP USER ${user}`]));
      if (isPostgres)
        await send([
          `GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO ${user}`,
          'REVOKE SELECT ON pg_trigger FROM PUBLIC',
        ]);
      expect(await doctor(url.href)).toEqual([]);
      // MariaDB shows a trigger to each user that may write its table.
      expect(await bootWarnings({ url: url.href, username: user })).toHaveLength(kind === 'mariadb' ? 1 : 0);
    });
});
