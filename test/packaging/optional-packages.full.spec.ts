import { mkdtempSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { buildSync } from 'esbuild';

import { databases } from '../support/databases.js';
import { Opened } from '../support/opened.js';
import { describeWithServers } from '../support/servers/index.js';
import { NAME, type PackedLibrary, packLibrary, type Project, run } from './packed-library.js';

jest.setTimeout(600_000);

/** Decorators are applied by hand, so it needs no compiler. */
const APPLICATION = `
  import 'reflect-metadata';
  import { Module } from '@nestjs/common';
  import { NestFactory } from '@nestjs/core';
  import { currentLease, DistributedLockModule, Idempotent, Locked, storesAt } from '${NAME}';
  import { sqlStore } from '${NAME}/sql';

  let charges = 0;
  class Billing {
    async pay(id) {
      charges += 1;
      return currentLease().key;
    }
  }
  const pay = Object.getOwnPropertyDescriptor(Billing.prototype, 'pay');
  const decorated = Reflect.decorate([Idempotent('payment:<0>'), Locked('invoice:<0>')], Billing.prototype, 'pay', pay);
  Object.defineProperty(Billing.prototype, 'pay', decorated);

  async function main(store, ...unusable) {
    class App {}
    const stores = { other: sqlStore({ database: store }) };
    Module({ imports: [DistributedLockModule.forRoot({ store, stores })], providers: [Billing] })(App);
    const app = await NestFactory.createApplicationContext(App, { logger: ['error'] });
    const responses = [await app.get(Billing).pay('1'), await app.get(Billing).pay('1')];
    await app.close();
    const advice = [];
    for (const url of unusable) await storesAt(url).catch((error) => advice.push(error.message.split('Run: ')[1]));
    console.log(JSON.stringify({ responses, charges, advice }));
  }
  main(...process.argv.slice(2));
`;

/** The optional packages of Nest itself, which every bundled application excludes. */
const OPTIONAL_IN_NEST = [
  '@nestjs/microservices',
  '@nestjs/websockets',
  '@nestjs/platform-express',
  'class-validator',
  'class-transformer',
];

const BUNDLERS = {
  esbuild: ({ folder }: Project, output: string): void => {
    buildSync({
      entryPoints: [join(folder, 'application.mjs')],
      outfile: join(output, 'bundle.cjs'),
      bundle: true,
      platform: 'node',
      external: OPTIONAL_IN_NEST,
      logLevel: 'error',
    });
  },
  webpack: (project: Project, output: string): void => {
    const built = project.run(`
      import webpack from 'webpack';
      const options = {
        mode: 'production',
        target: 'node',
        entry: './application.mjs',
        output: { path: ${JSON.stringify(output)}, filename: 'bundle.cjs' },
        optimization: { minimize: false },
        externalsType: 'commonjs',
        externals: new RegExp('^(${OPTIONAL_IN_NEST.join('|')})'),
      };
      webpack(options, (error, stats) => console.log(error ?? stats.compilation.errors.map(String)));
    `);
    expect(built.output).toBe('[]\n');
  },
};

describeWithServers(
  ['postgres', 'mariadb'],
  'an application with one SQL driver, and neither TypeORM nor ioredis',
  () => {
    const opened = new Opened();
    let library: PackedLibrary;

    beforeAll(() => void (library = packLibrary()));
    afterAll(() => library.remove());

    describe.each([
      { kind: 'postgres', missing: 'mysql2', scheme: 'mysql' },
      { kind: 'mariadb', missing: 'pg', scheme: 'postgres' },
    ] as const)('on $kind', ({ kind, missing, scheme }) => {
      it.each(['esbuild', 'webpack'] as const)(
        'migrates with the CLI, bundles with %s, and runs',
        async (bundler) => {
          const project = library.project([
            'typeorm',
            '@nestjs/typeorm',
            'ioredis',
            'mongodb',
            'mongoose',
            'better-sqlite3',
            missing,
          ]);
          const cli = (...args: string[]): string =>
            run(process.execPath, [`node_modules/${NAME}/dist/cli.js`, ...args], project.folder);
          const database = opened.server(await databases[kind].start());
          const admin = await database.connect();
          opened.atEnd(() => admin.destroy());
          for (const sql of JSON.parse(cli('schema', kind, '--json')) as string[]) await admin.query(sql);
          expect(cli('doctor', '--store', database.place, '--fence', database.place)).toContain(
            'all is well',
          );

          const loaded = project.run(`
            import { createRequire } from 'node:module';
            import '${NAME}';
            import '${NAME}/orm';
            console.log(Object.keys(createRequire(import.meta.url).cache).filter((file) => file.includes('mongodb')));
          `);
          expect(loaded.output).toBe('[]\n');

          writeFileSync(join(project.folder, 'application.mjs'), APPLICATION);
          const output = mkdtempSync(join(library.folder, 'bundle-')); // no node_modules in reach
          BUNDLERS[bundler](project, output);
          const { host } = new URL(database.place);
          const unusable = [
            `redis://${host}`,
            `${scheme}://${host}/none`,
            'sqlite:locks.db',
            `mongodb://${host}`,
          ];
          expect(
            JSON.parse(run(process.execPath, ['bundle.cjs', database.place, ...unusable], output)),
          ).toEqual({
            responses: ['invoice:1', 'invoice:1'],
            charges: 1,
            advice: ['ioredis', missing, 'better-sqlite3', 'mongodb'].map((name) => `npm install ${name}`),
          });
        },
      );
    });
  },
);
