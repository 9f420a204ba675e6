import { join } from 'node:path';
import { stepsOf } from '../architecture/document-code.js';
import { BOOK, FOR_ROOT, IMPORTS, ORDER, PAY, VARIABLES } from '../support/readme.js';
import { describeWithServers, startRedis, type RedisServer } from '../support/servers/index.js';
import { SCHEDULED } from './members.js';
import { installTools, NewProject } from './new-project.js';
import { GIT_URL, packLibrary, type PackedLibrary } from './packed-library.js';

/** For an installation, or the build: seconds, and minutes on a busy machine. */
jest.setTimeout(600_000);

/**
 * Each row describes a new project that is set up by following the README. With `from: 'git'`, npm installs the last
 * commit.
 */
const PROJECTS = [
  { nest: 10, typeorm: '0.3', ioredis: '5', from: 'the tarball' }, // CommonJS, tested by ts-jest
  { nest: 11, typeorm: '1', ioredis: '6', from: 'git' }, // the same
  { nest: 12, typeorm: '1', ioredis: '6', from: 'the tarball' }, // ES modules, tested by Vitest
] as const;

/**
 * Generates a source file that boots the application, runs the code in `body`, and prints its result and all logged
 * warnings.
 */
const program = (name: string, body: string, imports = '') => ({
  name: `src/${name}.ts`,
  code: `
    import { NestFactory } from '@nestjs/core';
    import { Locked, LockService } from 'nestjs-distributed-lock';
    import { AppModule } from './app.module.js';
    ${imports}

    // @ts-expect-error there are types, and they are checked
    export const mistyped = () => Locked('invoice:<id>', { ttlMs: true });

    async function main() {
      const warnings: string[] = [];
      // Nest 10 times each module by the wall clock, so on a busy machine it warns of its own modules too.
      const isTiming = (text: string) => /^The module "[A-Za-z]+" is taking [0-9.]+ms to serialize/.test(text);
      const warn = (message: unknown) => void (isTiming(String(message)) || warnings.push(String(message)));
      process.on('warning', (warning) => warning.name.startsWith('Lock') && warn(warning));
      const app = await NestFactory.create(AppModule, { logger: { log() {}, warn, error: warn }, abortOnError: false });
      await app.listen(0, '127.0.0.1');
      const locks = app.get(LockService);
      const codeOf = (error: { code: string }) => error.code;
      const result = await (async () => { ${body} })();
      await app.close();
      console.info(JSON.stringify({ ...result, warnings }));
    }
    void main();
  `,
});

const INSTALMENTS = program(
  'instalments',
  `const [log, statuses]: unknown[][] = [[], []];
   console.log = (line) => log.push(line);
   for (const key of ['a', 'b', 'a', 'b', '']) {
     const headers = { 'Content-Type': 'application/json', ...(key && { 'Idempotency-Key': key }) };
     const sent = { method: 'POST', headers, body: '{"cents":50}' };
     statuses.push((await fetch(await app.getUrl() + '/loans/7/instalments', sent)).status);
   }
   return { log, statuses };`,
);
/** The last request has no key. */
const booked = (log: string[]) => ({
  log,
  statuses: [201, 201, 201, 201, 400],
  warnings: [expect.stringContaining('LOCK_KEY_INVALID')],
});

const LOCK = program(
  'lock',
  `const lease = await locks.acquire('loan:42');
   const calls = ['42', '43'].map((id) => app.get(AppService).book(id, 'a', 50).then(({ cents }) => cents, codeOf));
   const results = await Promise.all(calls);
   await lease.release();
   return { results };`,
  `import { AppService } from './app.service.js';`,
);

const JOB = program(
  'job',
  `const log: unknown[] = [];
   console.log = (line) => log.push([line, currentLease()?.key]);
   for (const job of app.get(SchedulerRegistry).getCronJobs().values()) await job.fireOnTick();
   while (log.length === 0) await new Promise((resolve) => setTimeout(resolve, 10));
   return { log };`,
  `import { SchedulerRegistry } from '@nestjs/schedule';
   import { currentLease } from 'nestjs-distributed-lock';`,
);

const ORDERS = program(
  'orders',
  `const responses: { status: number; id: unknown }[] = [];
   for (const item of ['lamp', 'lamp', 'desk']) {
     const headers = { 'Idempotency-Key': 'one', 'Content-Type': 'application/json' };
     const response = await fetch(await app.getUrl() + '/orders', { method: 'POST', headers, body: JSON.stringify({ item }) });
     responses.push({ status: response.status, id: ((await response.json()) as { id: unknown }).id });
   }
   return { responses };`,
);

const FENCE = program(
  'fence',
  `const { manager } = app.get(DataSource);
   const loans = app.get(LoansService);
   const paid = async () => (await manager.findOneByOrFail(Loan, { id: '42' })).paid;
   await manager.insert(Loan, { id: '42', paid: 0 });
   for (const paymentId of ['a', 'b', 'a']) await loans.book('42', paymentId, 50);
   const unlocked = await manager.update(Loan, { id: '42' }, { paid: 1 }).catch(({ code }) => code);
   return { unlocked, paid: await paid() };`,
  `import { DataSource } from 'typeorm';
   import { Loan, LoansService } from './loans.js';`,
);

/** The boot guards fenced entities, so the application that shows the damage pretends to have a guard already. */
const PRETENDED_GUARD = `
  import { DataSource } from 'typeorm';
  Object.assign(DataSource.prototype, { [Symbol.for('nestjs-distributed-lock/has-guard')]: true });
`;

const orderedAs = (id: unknown) => ({
  responses: [{ status: 201, id }, { status: 201, id }, { status: 422 }],
  warnings: [],
});
const idOf = (printed: unknown) => (printed as { responses: { id: string }[] }).responses[0]?.id ?? 'missing';

/** Adds a member to the only class of a file. */
function addMember(project: NewProject, file: string, imports: string, member = ''): void {
  project.change(file, /^/, `${imports}\n`);
  project.change(file, /\}\s*$/, `${member}}\n`);
}

function addToModule(project: NewProject, imports: string, list: string, entries: string): void {
  project.change('src/app.module.ts', /^/, `${imports}\n`);
  project.change('src/app.module.ts', `${list}: [`, `${list}: [\n${entries}\n`);
}

describe('a new project', () => {
  const readme = stepsOf('README.md').flat();
  const guide = stepsOf('docs/payments/guide.md').at(-1) ?? [];
  const staleWriteSpec = stepsOf('docs/start/testing.md')
    .flat()
    .filter(({ name }) => name === 'src/stale-write.spec.ts');

  let library: PackedLibrary;
  let tools: string;

  beforeAll(() => {
    library = packLibrary();
    tools = join(library.folder, 'tools');
    installTools(tools);
  });

  afterAll(() => library.remove());

  describe.each(PROJECTS)('from $from, with Nest $nest, TypeORM $typeorm, ioredis $ioredis', (versions) => {
    const { nest, typeorm, ioredis, from } = versions;
    let project: NewProject;

    beforeAll(() => {
      project = new NewProject(tools, versions, VARIABLES);
      project.install([
        from === 'git' ? GIT_URL : library.tarball,
        `@nestjs/schedule@${nest === 12 ? 12 : 6}`,
      ]);
      addToModule(project, IMPORTS, 'imports', FOR_ROOT);
      addMember(
        project,
        'src/app.service.ts',
        `import { Idempotent, Locked } from 'nestjs-distributed-lock';`,
        BOOK,
      );
      addMember(
        project,
        'src/app.controller.ts',
        `import { Body, Headers, Param, ParseIntPipe, Post } from '@nestjs/common';`,
        PAY,
      );
      project.write([LOCK, INSTALMENTS]);
      project.compile();
    });

    it("runs the README's locked method without a server or a warning", () => {
      expect(project.run('dist/lock.js')).toEqual({
        results: ['LOCK_TIMEOUT', 50],
        warnings: [],
      });
    });

    it('books two equal instalments, and no retry', () => {
      expect(project.run('dist/instalments.js')).toEqual(booked(['booked 50', 'booked 50']));
    });

    it.each([
      ['LOCK_STORE', /No store is set/],
      ['LOCK_NAMESPACE', /option namespace is undefined/],
    ])('fails the boot without %s', (variable, message) => {
      expect(() => project.run('dist/lock.js', { [variable]: undefined })).toThrow(message);
    });

    describe('and with the rest of the README', () => {
      beforeAll(() => {
        project.install([
          `@nestjs/typeorm@${nest}`,
          `typeorm@${typeorm}`,
          'better-sqlite3',
          `ioredis@${ioredis}`,
        ]);
        addMember(project, 'src/app.service.ts', `import { Cron } from '@nestjs/schedule';`, SCHEDULED);
        addMember(
          project,
          'src/app.controller.ts',
          `import { Idempotent } from 'nestjs-distributed-lock';`,
          ORDER,
        );
        addToModule(
          project,
          `import { TypeOrmModule } from '@nestjs/typeorm';
           import { ScheduleModule } from '@nestjs/schedule';
           import { Instalment, Loan } from './loans.js';`,
          'imports',
          `TypeOrmModule.forRoot({ type: 'better-sqlite3', database: 'app.db', entities: [Loan, Instalment], synchronize: true }),
           ScheduleModule.forRoot(),`,
        );
        addToModule(project, `import { LoansService } from './loans.js';`, 'providers', 'LoansService,');
        // A reader removes the first method. The tests on Redis still call it, so it gets a key of its own.
        project.change('src/app.service.ts', "'instalment:", "'first-instalment:");
        project.write([...readme, JOB, ORDERS, FENCE]);
        project.compile();
      });
      afterEach(() => project.remove('app.db'));

      it('runs the job under its lock', () => {
        expect(project.run('dist/job.js')).toEqual({
          log: [['sending reminders', 'daily reminders']],
          warnings: [],
        });
      });

      it('replays an order, and rejects its key with other data', () => {
        const printed = project.run('dist/orders.js');
        expect(printed).toEqual(orderedAs(idOf(printed)));
      });

      it('books each payment once, and rejects a write without the lock', () => {
        expect(project.run('dist/fence.js')).toMatchObject({
          unlocked: 'UNFENCED_WRITE',
          paid: 100,
        });
        expect(project.audit('dist/app.module.js', {})).toContainEqual(
          expect.objectContaining({ method: 'LoansService.book', guards: ['Loan'], unguarded: [] }),
        );
      });

      // This test does not start the guide's application, because guide.full.spec.ts does.
      it("compiles the payment guide's files, and passes its unit tests", () => {
        project.write(guide);
        expect(() => project.compile()).not.toThrow();
        expect(() => project.test('billing.service')).not.toThrow();
      });

      it('passes the test of a stale write, which fails without the guard', () => {
        project.write(staleWriteSpec);
        project.test('stale-write');
        project.remove('app.db');
        const module = project.read('src/app.module.ts');
        try {
          project.change(module.name, /^/, PRETENDED_GUARD);
          expect(() => project.test('stale-write')).toThrow(
            /expected 1 to be \+?0|Expected: 0\s+Received: 1/,
          );
        } finally {
          project.write([module]);
        }
      });

      describeWithServers(['redis'], 'and with its locks in Redis', () => {
        let redis: RedisServer;

        beforeAll(async () => void (redis = await startRedis()));
        afterAll(() => redis.stop());

        it('replays the instalments of another process', () => {
          const run = () => project.run('dist/instalments.js', { LOCK_STORE: redis.url });
          expect([run(), run()]).toEqual([booked(['booked 50', 'booked 50']), booked([])]);
        });

        it('replays an order across restarts', () => {
          const run = () => project.run('dist/orders.js', { LOCK_STORE: redis.url });
          const [first, second] = [run(), run()];
          expect([first, second]).toEqual([orderedAs(idOf(first)), orderedAs(idOf(first))]);
        });
      });
    });
  });
});
