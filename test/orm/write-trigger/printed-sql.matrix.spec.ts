/* The output of `schema --trigger`, through the tools that apply it. */
import { execFileSync, spawnSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { createConnection } from 'mysql2/promise';

import { run } from '../../../libs/distributed-lock/src/operations/cli/run.js';
import { describeOnDatabases } from '../../support/databases.js';
import { locate } from '../../support/servers/binaries.mjs';
import { describeWithServers } from '../../support/servers/index.js';
import { Bank } from '../bank.js';
import { drizzle } from '../libraries.js';
import { outcomeOf } from './outcome.js';

async function cli(...argv: string[]) {
  let text = '';
  const stream = { write: (more: string) => (text += more) };
  const code = await run(argv, { stdout: stream, stderr: stream });
  return { code, text };
}

it.each([
  ['schema postgres --trigger account', '--key'],
  ['schema postgres --key a:<id> --down', '--trigger TABLE'],
  ['show --key a:1', 'applies only'],
  ['schema postgres --trigger= --down', 'cannot name'],
  ['schema postgres --trigger a";b --key a:<id>', 'cannot name'],
  ['schema postgres --trigger entry --key a:<a_id>', '--inserts or --no-inserts'],
  ['schema postgres --trigger a --key a:<id> --inserts --no-inserts', 'not both'],
  ['schema postgres --no-inserts', 'applies only'],
  ['schema postgres --trigger a --key a:<dto.id> --inserts', 'cannot name'],
  ['schema postgres --trigger a --key a:{id}', "Write 'a:<id>'"],
  ['schema mysql --trigger a --key a:<id> --columns b,c`', 'cannot name'],
  ['schema mysql --trigger a --key a:<id> --observe', 'only on PostgreSQL'],
  ['schema sqlite --trigger a --key a:<id>', 'only on PostgreSQL, MySQL'],
])('rejects %s', async (line, advice) => {
  expect(await cli(...line.split(' '))).toEqual({ code: 2, text: expect.stringContaining(advice) });
});

it.each([
  ['--inserts', true],
  ['--no-inserts', false],
])('prints the trigger of a child table with %s', async (flag, checksInserts) => {
  const { code, text } = await cli('schema', 'postgres', '--trigger', 'entry', '--key', 'a:<a_id>', flag);
  expect([code, text.includes('BEFORE INSERT')]).toEqual([0, checksInserts]);
});

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'the printed trigger', (_start, dialect, kind) => {
  const bank = new Bank(kind, drizzle);
  const program = dialect === 'postgres' ? 'psql' : 'mariadb';
  let migrations = 0;

  function throughClient(input: string, file: string = program, flags: readonly string[] = []): void {
    const { hostname, port, username, pathname } = new URL(bank.url);
    const args =
      dialect === 'postgres'
        ? ['-X', '-1', '-v', 'ON_ERROR_STOP=1', bank.url]
        : ['--no-defaults', ...flags, '-h', hostname, '-P', port, '-u', username, pathname.slice(1)];
    execFileSync(file, args, { input, stdio: 'pipe' });
  }

  async function asOneQuery(script: string): Promise<unknown> {
    if (dialect === 'postgres') return bank.admin.query(script);
    const connection = await createConnection({ uri: bank.url, multipleStatements: true });
    return connection.query(script).finally(() => connection.end());
  }

  async function throughDrizzle(script: string, db: unknown): Promise<void> {
    const migrationsFolder = mkdtempSync(join(tmpdir(), 'lock-drizzle-'));
    bank.afterTest(async () => rmSync(migrationsFolder, { recursive: true }));
    mkdirSync(join(migrationsFolder, 'meta'));
    const entries = [{ tag: 'trigger', when: (migrations += 1), breakpoints: true }];
    writeFileSync(join(migrationsFolder, 'meta/_journal.json'), JSON.stringify({ entries }));
    writeFileSync(join(migrationsFolder, 'trigger.sql'), script);
    const { migrate } = await (dialect === 'postgres'
      ? import('drizzle-orm/node-postgres/migrator')
      : import('drizzle-orm/mysql2/migrator'));
    await migrate(db as never, { migrationsFolder });
  }

  async function expectApplied(apply: (script: string, db: unknown) => unknown): Promise<void> {
    const prefix = `it's"; \\d $lock$ */:`;
    const { locks, db, client } = await bank.replica({ keys: [`${prefix}<id>`] });
    const { id } = await bank.account();
    const print = async (...more: string[]) =>
      (await cli('schema', dialect, '--trigger', 'account', ...more)).text;
    await apply(await print('--key', `${prefix}<id>`, '--inserts', '--columns', 'balance'), client.main);
    const mistyped = await print('--key', `${prefix}<id>`, '--columns', 'balanse');
    await expect(async () => apply(mistyped, client.main)).rejects.toThrow(/balanse|ColumnNotFound/);
    await locks.withLock(prefix + id, () => db.transaction((tx) => client.write(tx, id, 1)));
    expect(await outcomeOf(client.write(client.main, id, 2))).toBe('rejected');
    expect(await outcomeOf(bank.account())).toBe('rejected');
    // A stored comment or final semicolon would break the restore of a dump.
    const stored = await bank.admin.query(
      `SELECT action_statement AS body FROM information_schema.triggers WHERE trigger_schema IN ('public', '${new URL(bank.url).pathname.slice(1)}')`,
    );
    expect(stored).toEqual(Array(3).fill({ body: expect.stringMatching(/(?:END IF|\(\))\s*$/) }));
    await apply(await print('--down'), client.main);
    expect(await outcomeOf(client.write(client.main, id, 2))).toBe('passed');
  }

  const withClient = spawnSync(program, ['--version']).error ? it.skip : it;
  withClient(`runs through ${program}, where that is installed`, () =>
    expectApplied((script) => throughClient(script)),
  );
  if (kind === 'mysql')
    describeWithServers(['mysql-client'], "with MySQL's own client", () => {
      it.each(['--comments', '--skip-comments', '--binary-mode'])('runs with %s', (flag) =>
        expectApplied((script) =>
          throughClient(script, join(locate('mysql-client')!.folder, 'mysql'), [flag]),
        ),
      );
    });
  if (dialect === 'postgres')
    it("runs through Prisma's driver adapter, which splits at each semicolon", async () => {
      const { PrismaPg } = await import('@prisma/adapter-pg');
      const adapter = await new PrismaPg({ connectionString: bank.url }).connect();
      await expectApplied((script) => adapter.executeScript(script)).finally(() => adapter.dispose());
    });
  it('runs as one query', () => expectApplied(asOneQuery));
  it("runs through Drizzle's migrator", () => expectApplied(throughDrizzle));
  it("and the printed tables run through Drizzle's migrator, after the comment of its empty migration", async () => {
    const { client } = await bank.replica();
    for (const flags of [['--down'], []])
      await throughDrizzle(`-- Custom SQL${(await cli('schema', dialect, ...flags)).text}`, client.main);
    for (const table of ['lock_lease', 'idempotency_record_journal'])
      expect(await bank.admin.query(`SELECT 1 FROM ${table}`)).toEqual([]);
  });
});
