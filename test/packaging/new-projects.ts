import { pathToFileURL } from 'node:url';

import { stepsOf } from '../architecture/document-code.js';
import { REPOSITORY } from '../architecture/repository-files.js';
import { describeWithServers, startRedis, type RedisServer } from '../support/servers/index.js';
import { NewProject, NODES } from './new-project.js';

/** Each row is a new project, in which a reader follows the README. From git, npm installs the last commit. */
const PROJECTS = [
  { nest: 10, node: 20, typeorm: '0.3', ioredis: '5', from: 'the tarball' }, // CommonJS, tested by ts-jest
  { nest: 11, node: 22, typeorm: '1', ioredis: '6', from: 'git' }, // the same
  { nest: 12, node: 24, typeorm: '1', ioredis: '6', from: 'the tarball' }, // ES modules, tested by Vitest
] as const;

/** Sends a payment and its retry, and reads the invoice. */
const REQUESTS = {
  name: 'src/requests.ts',
  code: `
    import { NestFactory } from '@nestjs/core';
    import { Locked } from 'nestjs-distributed-lock';
    import { DataSource } from 'typeorm';
    import { AppModule } from './app.module.js';

    // @ts-expect-error there are types, and they are checked
    export const mistyped = () => Locked('invoice:<id>', { ttlMs: true });

    async function main() {
      const log: unknown[] = [];
      console.log = (...line) => log.push(line);
      const app = await NestFactory.create(AppModule, { logger: ['error'] });
      await app.listen(0, '127.0.0.1');
      const url = (await app.getUrl()) + '/invoices/42/pay';
      const responses: unknown[] = [];
      for (const _ of ['request', 'retry']) responses.push(await (await fetch(url, { method: 'POST' })).json());
      const rows = await app.get(DataSource).query('SELECT status, chargeId, lockToken > 0 AS fenced FROM invoice');
      await app.close();
      console.info(JSON.stringify({ log, responses, rows }));
    }
    void main();
  `,
};

const RECEIPT = { invoice: '42', chargeId: 'ch_42' };
const REPLAYED = {
  log: [],
  responses: [RECEIPT, RECEIPT],
  rows: [{ status: 'PAID', chargeId: 'ch_42', fenced: 1 }],
};
const CHARGED_ONCE = {
  ...REPLAYED,
  log: [
    ['fencing token', expect.any(Number)],
    ['charged', { id: '42', amount: 1900 }, expect.stringContaining('payment:42')],
  ],
};
const IN_MEMORY = { LOCK_STORE: 'memory:' };

/** `made()` is the library as it is published, and the folder of `installTools()`. */
export function describeNewProjects(made: () => { readonly tarball: string; readonly tools: string }): void {
  const readme = stepsOf('README.md').flat();
  const guide = stepsOf('docs/guide.md').at(-1) ?? [];
  const staleWriteSpec = stepsOf('docs/fencing-tokens.md')
    .flat()
    .filter(({ name }) => name.endsWith('.spec.ts'));

  describe.each(PROJECTS)('from $from, with Nest $nest, TypeORM $typeorm, ioredis $ioredis', (versions) => {
    const { nest, typeorm, ioredis, from } = versions;
    let project: NewProject;

    beforeAll(() => {
      const library = from === 'git' ? `git+${pathToFileURL(REPOSITORY).href}` : made().tarball;
      project = new NewProject(made().tools, versions);
      project.install([
        library,
        `@nestjs/typeorm@${nest}`,
        `typeorm@${typeorm}`,
        'better-sqlite3',
        `ioredis@${ioredis}`,
      ]);
      project.write([...readme, REQUESTS]);
      project.change('src/app.module.ts', 'imports: [', 'imports: [BillingModule');
      project.change('src/app.module.ts', /^/, `import { BillingModule } from './billing.module.js';\n`);
      project.compile();
    });
    afterEach(() => project.remove('app.db'));

    it("charges the README's payment once", () => {
      expect(project.run('dist/requests.js', IN_MEMORY)).toEqual(CHARGED_ONCE);
      expect(project.audit('dist/app.module.js', IN_MEMORY)).toContainEqual(
        expect.objectContaining({ method: 'BillingService.pay', warnings: [] }),
      );
    });

    it('does not charge again once the stored result is gone', () => {
      project.run('dist/requests.js', IN_MEMORY);
      const conflict = expect.objectContaining({ statusCode: 409 });
      expect(project.run('dist/requests.js', IN_MEMORY)).toEqual({
        ...REPLAYED,
        responses: [conflict, conflict],
      });
    });

    // guide.full.spec.ts runs its application.
    it("compiles the guide's files, and passes its unit tests", () => {
      project.write(guide);
      expect(() => project.compile()).not.toThrow();
      expect(() => project.test('billing.service')).not.toThrow();
    });

    it('rejects a stale write, which passes without the guard', () => {
      project.write(staleWriteSpec);
      project.test('stale-write');
      project.remove('app.db');
      const module = project.read('src/billing.module.ts');
      try {
        project.change(module.name, /^.*LockTypeOrmModule\.forRoot\(\),.*\n/m, '');
        project.change(module.name, /,\s*strict: '0\.5'/, ''); // it would reject the lock
        expect(() => project.test('stale-write')).toThrow(/expected 1 to be \+?0|Expected: 0\s+Received: 1/);
      } finally {
        project.write([module]);
      }
    });

    describeWithServers(['redis'], 'and with its locks in Redis', () => {
      let redis: RedisServer;

      beforeAll(async () => void (redis = await startRedis()));
      afterAll(() => redis.stop());

      it(`charges once across restarts, on Node ${NODES.join(', ')}`, () => {
        const runs = NODES.map((node) => project.run('dist/requests.js', { LOCK_STORE: redis.url }, node));
        expect(runs).toEqual([CHARGED_ONCE, REPLAYED, REPLAYED]);
      });
    });
  });
}
