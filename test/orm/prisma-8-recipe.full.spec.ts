/* Compiles the recipe of Prisma 8 against Prisma's types, and runs it on the unbundled package. */
import { execFile } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';

import ts from 'typescript';

import { stepsOf } from '../architecture/document-code.js';
import { REPOSITORY } from '../architecture/repository-files.js';
import { describeOnDatabases } from '../support/databases.js';
import { Bank } from './bank.js';
import { driver } from './libraries.js';
import { prisma8Folder } from './prisma-8.js';
import { install } from './write-trigger/outcome.js';

const MAIN = `
  import { Injectable, Module } from '@nestjs/common';
  import { NestFactory } from '@nestjs/core';
  import { BigNumber } from '@prisma/orm-postgres/runtime';
  import { CurrentManager, Idempotent, Locked } from 'nestjs-distributed-lock';
  import { prismaAdapter } from 'nestjs-distributed-lock/orm';
  import { Accounts } from './accounts.js';
  import { AppModule } from './app.module.js';
  import { PrismaService, type Tx } from './database.js';

  export function wrongTypes({ client, pool }: PrismaService) {
    // @ts-expect-error the pool is missing
    prismaAdapter(client);
    return prismaAdapter(client, pool).transaction(null as never, async (tx) => {
      const row = tx.orm.public.Account.where({ id: 1 });
      // @ts-expect-error the balance is a number
      await row.updateFirst({ balance: 'much' });
    });
  }

  @Injectable()
  class Bonuses {
    @Idempotent('bonus:<id>', { transactional: true })
    @Locked('account:<id>')
    async grant(id: number, @CurrentManager() tx?: Tx) {
      const row = tx!.orm.public.Account.where({ id });
      const account = await row.updateFirst({ balance: (await row.first())!.balance + 100 });
      return { account, rate: new BigNumber('0.1') };
    }
  }

  @Module({ imports: [AppModule], providers: [Bonuses] })
  class Root {}
  const app = await NestFactory.createApplicationContext(Root, { logger: ['error'] });
  await Promise.all(Array.from({ length: 20 }, () => app.get(Accounts).deposit(1, 1)));
  await app.get(Bonuses).grant(1);
  const { account, rate } = await app.get(Bonuses).grant(1);
  const row = app.get(PrismaService).client.orm.public.Account.where({ id: 1 });
  const unfenced = await row.updateFirst({ balance: 0 }).catch((error) => error.message);
  console.log(JSON.stringify([account, rate.plus('0.2'), unfenced]));
  await app.close();
`;

describeOnDatabases(['postgres'], 'the recipe of Prisma 8', () => {
  const bank = new Bank('postgres', driver);
  let folder: string;
  let files: string[];

  beforeAll(() => {
    mkdirSync(join(REPOSITORY, '.cache'), { recursive: true });
    folder = mkdtempSync(join(REPOSITORY, '.cache/recipe-'));
    mkdirSync(join(folder, 'src'));
    const modules = join(prisma8Folder(), 'node_modules/@prisma/orm-postgres/dist');
    files = [...stepsOf('docs/fencing/prisma-8.md').flat(), { name: 'src/main.ts', code: MAIN }].map(
      ({ name, code }) => {
        writeFileSync(
          join(folder, name),
          code.replace(/@prisma\/orm-postgres\/([\w-]+)/g, `${modules}/$1.mjs`),
        );
        return join(folder, name);
      },
    );
  });
  afterAll(() => rmSync(folder, { recursive: true }));

  it('compiles, with a typed tx', () => {
    const file = join(REPOSITORY, 'tsconfig.json');
    const { config } = ts.readConfigFile(file, (path) => ts.sys.readFile(path));
    const program = ts.createProgram(
      files,
      ts.parseJsonConfigFileContent(config, ts.sys, dirname(file)).options,
    );
    const errors = files.flatMap((one) => program.getSemanticDiagnostics(program.getSourceFile(one)));
    expect(errors.map(({ messageText }) => ts.flattenDiagnosticMessageText(messageText, '\n'))).toEqual([]);
  });

  it('books twenty deposits, replays a transactional call with a decimal, and rejects a write without tx', async () => {
    await bank.replica({ service: { namespace: 'bank-dev' } }); // creates the tables
    await install(bank, 'account', { key: 'account:<id>' });
    const { balance } = await bank.account();
    const { stdout } = await promisify(execFile)(
      process.execPath,
      [join(REPOSITORY, 'test/support/processes/run-typescript.mjs'), join(folder, 'src/main.ts')],
      {
        cwd: prisma8Folder(),
        env: { ...process.env, DATABASE_URL: bank.url, LOCK_STORE: 'memory:', LOCK_NAMESPACE: 'bank-dev' },
      },
    );
    expect(JSON.parse(stdout)).toEqual([
      { id: 1, balance: 120 },
      '0.3',
      expect.stringContaining('UNFENCED_WRITE'),
    ]);
    expect(await balance()).toBe(120);
  });
});
