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

/** Sends a request, its retry, the same payment with another key, and one without a key. */
const REQUESTS = {
  name: 'src/requests.ts',
  code: `
    import { NestFactory } from '@nestjs/core';
    import { Locked } from 'nestjs-distributed-lock';
    import { AppModule } from './app.module.js';

    // @ts-expect-error there are types, and they are checked
    export const mistyped = () => Locked('invoice:<id>', { ttlMs: true });

    async function main() {
      const charges: unknown[] = [];
      console.log = (...line) => charges.push(line);
      const app = await NestFactory.create(AppModule, { logger: ['error'] });
      await app.listen(0, '127.0.0.1');
      const url = (await app.getUrl()) + '/invoices/42/pay';
      const responses: unknown[] = [];
      for (const key of ['first', 'first', 'second']) {
        const response = await fetch(url, { method: 'POST', headers: { 'Idempotency-Key': key, Cookie: 'theme=dark' } });
        responses.push([response.headers.get('Idempotency-Status'), await response.json()]);
      }
      const withoutKey = (await fetch(url, { method: 'POST' })).status;
      await app.close();
      console.info(JSON.stringify({ charges, responses, withoutKey }));
    }
    void main();
  `,
};

const responses = (body: object, ...statuses: string[]) => statuses.map((status) => [status, body]);
const PAID = { invoice: '42', status: 'PAID' };
const CHARGED_ONCE = {
  charges: [['charged', '42', { idempotencyKey: 'payment:42', fencingToken: expect.any(Number) }]],
  responses: responses(PAID, 'created', 'replayed', 'created'),
  withoutKey: 400,
};
const REPLAYED = {
  charges: [],
  responses: responses(PAID, 'replayed', 'replayed', 'replayed'),
  withoutKey: 400,
};
const CHARGED_ONCE_IN_GUIDE = {
  charges: [['charged', { invoiceId: '42', idempotencyKey: 'payout:42', fencingToken: expect.any(Number) }]],
  responses: responses({ invoiceId: '42', status: 'SETTLED' }, 'created', 'replayed', 'created'),
  withoutKey: 400,
};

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
      expect(project.run('dist/requests.js')).toEqual(CHARGED_ONCE);
      expect(project.audit('dist/app.module.js')).toContainEqual(
        expect.objectContaining({ method: 'BillingService.pay', warnings: [] }),
      );
    });

    it('passes the unit test of the guide, and charges its payment once', () => {
      const rootModule = project.read('src/app.module.ts');
      try {
        project.write(guide);
        project.test('billing.service');
        project.compile();
        expect(project.run('dist/requests.js')).toEqual(CHARGED_ONCE_IN_GUIDE);
      } finally {
        project.write([rootModule]);
        project.compile();
      }
    });

    it('rejects a stale write, which passes without the guard', () => {
      project.write(staleWriteSpec);
      project.test('stale-write');
      project.remove('app.db');
      project.change('src/billing.module.ts', /^.*LockTypeOrmModule\.forRoot\(\),.*\n/m, '');
      expect(() => project.test('stale-write')).toThrow(/expected 1 to be \+?0|Expected: 0\s+Received: 1/);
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
