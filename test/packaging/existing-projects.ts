/* The packed library in projects with older tools and other clients. `smoke.matrix.spec.ts` runs these tests. */
import { mkdirSync, mkdtempSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { buildSync } from 'esbuild';
import newest from 'typescript';
import oldest from 'typescript-4.9';

import { Opened } from '../support/opened.js';
import { describeWithServers, startRedis } from '../support/servers/index.js';
import { ENTRY_POINTS, NAME, run, type PackedLibrary } from './packed-library.js';

const TYPED_PROGRAM = `
  ${ENTRY_POINTS.map((name) => `import '${name}';`).join('\n')}
  import { DistributedLockModule, Idempotent, Locked, lockKey, type CallerOfRequest, type LockService } from '${NAME}';
  import type { LockHealthIndicator } from '${NAME}/health';

  const InvoiceKey = lockKey('invoice:<id>');
  // @ts-expect-error
  InvoiceKey({ number: 7 });
  declare const caller: CallerOfRequest;
  export const user: string | undefined = caller({});
  DistributedLockModule.forRoot({ store: { url: 'memory:', createTables: true }, idempotency: { caller } });

  export class Billing {
    @Idempotent('payment:<id>')
    @Locked(InvoiceKey)
    async pay(id: string, locks: LockService): Promise<number | undefined> {
      return locks.withLock(InvoiceKey({ id }), { onBusy: 'skip' }, (lease) => lease.token);
    }

    async check(health: LockHealthIndicator) {
      const result = await health.check('locks');
      // @ts-expect-error
      result.other;
      return result.locks;
    }
  }
`;

/** Takes a lock through an iovalkey client, and then through a URL. */
const VALKEY_PROGRAM = `
  const Valkey = require('iovalkey');
  const { redisStore } = require('${NAME}/redis');
  const url = process.argv[2];
  async function lockWith(target, key) {
    const store = redisStore(target);
    await store.open();
    const claim = async (ownerId) => (await store.tryAcquire({ key, ownerId, ttlMs: 60000 }, 30000)).kind;
    console.log(await claim('one'), await claim('two'));
    await store.close();
  }
  const client = new Valkey(url);
  lockWith({ client }, 'a' + process.pid)
    .then(() => lockWith({ url }, 'b' + process.pid))
    .catch((error) => console.log(error.message))
    .finally(() => client.disconnect());
`;

/** The errors in the program and in our declarations. Those of other packages are left to their own versions. */
function typeErrors(ts: typeof newest, folder: string): string[] {
  const file = join(folder, 'main.ts');
  writeFileSync(file, TYPED_PROGRAM);
  // As with an @types/node of the time of TypeScript 4.9, which has no Symbol.asyncDispose.
  const host = ts.createCompilerHost({});
  host.readFile = (path) => (path.endsWith('disposable.d.ts') ? '' : ts.sys.readFile(path));
  const program = ts.createProgram(
    [file],
    {
      module: ts.ModuleKind.CommonJS,
      target: ts.ScriptTarget.ES2021,
      types: ['node'],
      strict: true,
      experimentalDecorators: true,
    },
    host,
  );
  return program
    .getSourceFiles()
    .filter(({ fileName }) => fileName.startsWith(folder))
    .flatMap((source) => [
      ...program.getSyntacticDiagnostics(source),
      ...program.getSemanticDiagnostics(source),
    ])
    .map(
      ({ file: source, messageText }) =>
        `${source?.fileName}: ${ts.flattenDiagnosticMessageText(messageText, ' ')}`,
    );
}

export function describeExistingProjects(packed: () => PackedLibrary): void {
  it.each([oldest, newest].map((ts) => [ts.version, ts] as const))(
    'has types that compile and infer keys on TypeScript %s',
    (_, ts) => {
      expect(typeErrors(ts as typeof newest, packed().project().folder)).toEqual([]);
    },
  );

  it.each([
    ['typeorm', '0.2.45', `await import('${NAME}/typeorm')`],
    ['@nestjs/terminus', '9.2.2', `await import('${NAME}/health')`],
    ['ioredis', '4.28.5', `await storesAt('unix://' + process.cwd() + '/unused.sock')`],
    ['better-sqlite3', '7.1.1', `await storesAt('sqlite:locks.db')`],
  ])('names %s %s as too old, but only once it is used', (name, version, use) => {
    const project = packed().project([name]);
    const folder = join(project.folder, 'node_modules', name);
    mkdirSync(folder);
    writeFileSync(join(folder, 'package.json'), JSON.stringify({ name, version }));
    writeFileSync(join(folder, 'index.js'), 'exports.Column = () => () => {};'); // `/typeorm` calls it at load.
    const { output } = project.run(`
      import { storesAt } from '${NAME}';
      process.on('warning', ({ code, message }) => code === 'PACKAGE_UNSUPPORTED' && console.log(message));
      await new Promise(setImmediate);
      console.log('unused');
      try { ${use}; } catch {}
    `);
    expect(output).toMatch(
      new RegExp(`^unused\nThis version of ${name} \\(${version}\\) is too old.* Install ${name} `),
    );
  });

  describeWithServers(['redis'], 'with an iovalkey client', () => {
    const opened = new Opened();

    it.each([
      [['ioredis'], 'A Redis store without a client needs the package ioredis. Run: npm install ioredis'],
      [[], 'granted busy'],
    ])('locks without %j, also in a bundle', async (without, withUrl) => {
      const { url } = opened.server(await startRedis());
      const program = join(packed().project(without).folder, 'main.cjs');
      const bundle = join(mkdtempSync(join(packed().folder, 'bundle-')), 'main.cjs'); // no node_modules in reach
      writeFileSync(program, VALKEY_PROGRAM);
      buildSync({
        entryPoints: [program],
        outfile: bundle,
        bundle: true,
        platform: 'node',
        logLevel: 'error',
      });
      for (const file of [program, bundle])
        expect(run(process.execPath, [file, url], packed().folder)).toBe(`granted busy\n${withUrl}\n`);
    });
  });
}
