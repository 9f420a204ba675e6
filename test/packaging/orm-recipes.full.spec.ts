import { cpSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { filesBefore, stepsOf } from '../architecture/document-code.js';
import { REPOSITORY } from '../architecture/repository-files.js';
import { prismaGenerate } from '../orm/prisma-client.js';
import { databases } from '../support/databases.js';
import { describeWithServers, startRedis } from '../support/servers/index.js';
import { NAME, npm, type PackedLibrary, packLibrary, readJson, run } from './packed-library.js';

const GUIDE = 'docs/fencing/other-orms.md';
const RECIPES = {
  pg: GUIDE,
  prisma: 'docs/fencing/prisma.md',
  drizzle: 'docs/fencing/drizzle.md',
  kysely: 'docs/fencing/kysely.md',
};
/** As docs/fencing/transactional.md names them. */
const CLIENT_TOKENS: Record<string, string> = {
  pg: 'DatabasePool',
  prisma: 'PRISMA',
  drizzle: 'DRIZZLE',
  kysely: 'KyselyService',
};
/** These get the versions that this repository has installed. */
const PACKAGES = [
  'pg',
  'ioredis',
  '@types/pg',
  '@prisma/client',
  '@prisma/adapter-pg',
  'drizzle-orm',
  'kysely',
  'typescript',
  '@types/node',
];

const PRISMA_SCHEMA = `
  generator client {
    provider = "prisma-client"
    output   = "../src/generated/prisma"
  }
  datasource db {
    provider = "postgresql"
  }
  model Account {
    id      Int @id
    balance Int
    @@map("account")
  }
`;

/** The Prisma recipe with an extension where it says to add one. Its filter hides all rows from `findMany()`. */
const withExtension = (code: string) =>
  code.replace(
    '(prisma: PrismaService) => prisma;',
    `(prisma: PrismaService) => prisma.$extends({
      query: { account: { findMany: ({ args, query }) => query({ ...args, where: { id: -1 } }) } },
      result: { account: { euros: { needs: { balance: true }, compute: ({ balance }) => balance / 100 } } },
    });`,
  );
const USE_EXTENSION = `const visible: { euros: number }[] = await shared.account.findMany();
  if (visible.length > 0) throw new Error('The transaction lacks the filter.');`;

/** Runs two replicas of a recipe. */
const mainOf = (name: string, isTransactional: boolean) => `
  import { AsyncResource } from 'node:async_hooks';
  import { Injectable, Module } from '@nestjs/common';
  import { NestFactory } from '@nestjs/core';
  import { ClsPluginTransactional, Transactional, TransactionHost } from '@nestjs-cls/transactional';
  import { ClsModule } from 'nestjs-cls';
  import { Redis } from 'ioredis';
  import { CurrentManager, Idempotent, Locked, LockService } from 'nestjs-distributed-lock';
  import { FencedTransactionalAdapter } from 'nestjs-distributed-lock/orm';
  import pg from 'pg';
  import { Accounts } from './accounts.js';
  import { AppModule } from './app.module.js';
  import { Database, DatabaseModule, type Tx } from './database.js';
  import { ${CLIENT_TOKENS[name]} as Client } from './${name === 'pg' ? 'pool' : 'database'}.js';

  const pools = new Set<pg.Pool>();
  const { connect } = pg.Pool.prototype;
  pg.Pool.prototype.connect = function (this: pg.Pool, ...args: unknown[]) {
    pools.add(this);
    return Reflect.apply(connect, this, args);
  };

  async function loseLocks(url = process.env.LOCK_STORE!) {
    if (url.startsWith('redis:')) {
      const redis = new Redis(url);
      await redis.del(await redis.keys('*:owner'));
      return redis.disconnect();
    }
    const client = new pg.Client(url);
    await client.connect();
    await client.query('DELETE FROM lock_lease');
    await client.end();
  }

  @Injectable()
  class Once {
    runs = 0;
    constructor(private readonly txHost: TransactionHost<FencedTransactionalAdapter<Tx>>) {}
    @Idempotent('once:<id>', { transactional: true })
    @Locked('account:<id>')
    @Transactional()
    async run(id: number, @CurrentManager() manager?: unknown): Promise<boolean> {
      this.runs += 1;
      const shared: Tx = this.txHost.tx;
      ${name === 'prisma' && isTransactional ? USE_EXTENSION : ''}
      return two.get(Database).transaction((tx) => tx === manager && tx === shared);
    }
  }
  const adapter = new FencedTransactionalAdapter({ databaseToken: Database, clientToken: Client });
  const cls = () => ClsModule.forRoot({ plugins: [new ClsPluginTransactional({ imports: [DatabaseModule], adapter })] });
  @Module({ imports: [AppModule, ${isTransactional ? 'cls()' : ''}], providers: [${isTransactional ? 'Once' : ''}] })
  class Root {}

  const start = () => NestFactory.createApplicationContext(Root, { logger: ['error'] });
  const [one, two] = [await start(), await start()];
  await Promise.all([one, two, one, two].map((app) => app.get(Accounts).deposit(1, 10)));
  // Outside the async context of the stale owner, as in another process.
  const takeOver = AsyncResource.bind(() => two.get(Accounts).deposit(1, 100));
  const stale = await one.get(LockService).withLock('account:1', { ttlMs: 120_000 }, async () => {
    await loseLocks();
    await takeOver();
    // @ts-expect-error tx has the type of its library
    return one.get(Database).transaction((tx) => tx.noSuchMethod());
  }).catch((error) => error.code);
  let once;
  if (${isTransactional}) {
    // @Transactional() uses the application that has started last.
    once = { joined: [await two.get(Once).run(1), await two.get(Once).run(1)], runs: two.get(Once).runs };
  }
  await Promise.all([one.close(), two.close()]);
  const openPools = [...pools].filter((pool) => !pool.ending).length;
  console.log(JSON.stringify({ stale, once, usedPools: pools.size > 0, openPools }));
`;

/** Prints how a plain delete ends before and after the clean-up of the Prisma recipe, and the rows that it has left. */
const CLEAN_UP = `
  import { cleanUp } from './dist/prisma/src/clean-up.js';
  import { PrismaService } from './dist/prisma/src/database.js';

  const prisma = new PrismaService();
  const plainDelete = async (id) => {
    await prisma.account.create({ data: { id, balance: 0 } });
    return prisma.account.deleteMany().catch((error) => /UNFENCED_WRITE/.exec(error.message)?.[0]);
  };
  const before = await plainDelete(1);
  await cleanUp(prisma);
  const left = await prisma.account.count();
  console.log(JSON.stringify({ before, left, after: await plainDelete(2) }));
  await prisma.$disconnect();
`;

/** The two steps under "Transactional idempotency" in the guide. */
function withIdempotency(code: string): string {
  return code
    .replace('env.LOCK_STORE', 'env.LOCK_STORE, idempotency: { store: process.env.DATABASE_URL }')
    .replace('import { LockService }', 'import { IdempotencyService, LockService }')
    .replace('locks: LockService', 'locks: LockService, idempotency: IdempotencyService')
    .replace('keys, locks }', 'keys, locks, idempotency }');
}

const VARIANTS = Object.entries(RECIPES).flatMap(([name, page]) =>
  [false, true].map((isTransactional) => ({
    name,
    page,
    isTransactional,
    folder: isTransactional ? `${name}-transactional` : name,
  })),
);

describeWithServers(['postgres', 'redis'], 'a new Nest project with the packed library', () => {
  let library: PackedLibrary;
  let project: string;
  const read = (...path: string[]) => readFileSync(join(...path), 'utf8');

  beforeAll(() => {
    library = packLibrary();
    project = join(library.folder, 'recipes');
    const nest = join(REPOSITORY, 'node_modules/@nestjs/cli/bin/nest.js');
    run(
      process.execPath,
      [nest, 'new', 'recipes', '--skip-git', '--skip-install', '--no-observe', '--package-manager', 'npm'],
      library.folder,
    );
    const manifest = { ...JSON.parse(read(project, 'package.json')), devDependencies: {} };
    writeFileSync(join(project, 'package.json'), JSON.stringify(manifest));
    const packages = PACKAGES.map(
      (name) => `${name}@${readJson(`node_modules/${name}/package.json`).version}`,
    );
    const recipe = read(REPOSITORY, 'docs/fencing/transactional.md');
    packages.push(.../^npm install (nestjs-cls.*)/m.exec(recipe)![1]!.split(' '));
    npm(
      ['install', '--no-audit', '--prefer-offline', '--ignore-scripts', library.tarball, ...packages],
      project,
    );

    for (const { name, page, isTransactional, folder } of VARIANTS) {
      mkdirSync(join(project, 'src', folder, 'src'), { recursive: true });
      for (const file of stepsOf(page, page === GUIDE ? [] : filesBefore(page)).at(-1)!)
        writeFileSync(
          join(project, 'src', folder, file.name),
          isTransactional ? withExtension(withIdempotency(file.code)) : file.code,
        );
      writeFileSync(join(project, 'src', folder, 'src/main.ts'), mainOf(name, isTransactional));
    }
    const schema = join(project, 'src/prisma/prisma/schema.prisma');
    mkdirSync(join(schema, '..'));
    writeFileSync(schema, PRISMA_SCHEMA);
    prismaGenerate(schema, project);
    cpSync(
      join(project, 'src/prisma/src/generated'),
      join(project, 'src/prisma-transactional/src/generated'),
      { recursive: true },
    );
    run(
      process.execPath,
      ['node_modules/typescript/bin/tsc', '-p', 'tsconfig.build.json', '--types', 'node'],
      project,
    );
  }, 600_000);
  afterAll(() => library.remove());

  it('has no TypeORM', () => expect(existsSync(join(project, 'node_modules/typeorm'))).toBe(false));

  const printTrigger = () => {
    const command = ['schema', 'postgres', '--trigger', 'account', '--key', 'account:<id>'];
    return run(process.execPath, [`node_modules/.bin/${NAME}`, ...command], project);
  };

  it("lets Prisma's test clean-up pass the trigger, and no delete after it", async () => {
    const database = await databases.postgres.start();
    const admin = await database.connect();
    try {
      await admin.query('CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL)');
      await admin.query(printTrigger());
      const printed = run(process.execPath, ['--input-type=module', '--eval', CLEAN_UP], project, {
        DATABASE_URL: database.place,
        LOCK_NAMESPACE: 'bank-dev',
      });
      expect(JSON.parse(printed)).toEqual({ before: 'UNFENCED_WRITE', left: 0, after: 'UNFENCED_WRITE' });
    } finally {
      await admin.destroy();
      await database.stop();
    }
  });

  const runs = VARIANTS.flatMap((variant) => [
    { ...variant, locks: 'redis' },
    ...(variant.isTransactional ? [] : [{ ...variant, locks: 'postgres' }]),
  ]);

  it.each(runs)(
    'runs $folder with locks on $locks, and closes its pools',
    async ({ folder, isTransactional, locks }) => {
      const database = await databases.postgres.start();
      const redis = locks === 'redis' ? await startRedis({ appendOnly: true }) : undefined;
      const admin = await database.connect();
      try {
        const command = new RegExp(`^npx ${NAME} (.*)`, 'm').exec(read(REPOSITORY, GUIDE))![1]!;
        await admin.query(
          run(process.execPath, [`node_modules/.bin/${NAME}`, ...command.split(' ')], project),
        );
        await admin.query(
          'CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL); INSERT INTO account VALUES (1, 0)',
        );
        await admin.query(printTrigger());
        const printed = run(process.execPath, [`dist/${folder}/src/main.js`], project, {
          DATABASE_URL: database.place,
          LOCK_STORE: redis?.url ?? database.place,
          LOCK_NAMESPACE: 'bank-dev',
          NODE_ENV: 'production',
        });
        expect(JSON.parse(printed.trim().split('\n').at(-1)!)).toEqual({
          stale: 'FENCED_OUT',
          ...(isTransactional && { once: { joined: [true, true], runs: 1 } }),
          usedPools: true,
          openPools: 0,
        });
        expect(await admin.query('SELECT balance FROM account')).toEqual([{ balance: 140 }]);
      } finally {
        await admin.destroy();
        await Promise.all([database.stop(), redis?.stop()]);
      }
    },
  );
});
