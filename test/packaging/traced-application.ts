// Builds the application for tracing-agents.full.spec.ts: what `nest new --observe` generates, plus the README's code
// and a payment.
//
// Each tracing agent reports only to `MOCK_URL`, on loopback. Without that setting, Observe would report to its vendor.
// Sentry's cloud detection is switched off, and the OpenTelemetry SDK is set up manually, so it has no resource
// detectors.

import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { stepsOf } from '../architecture/document-code.js';
import { REPOSITORY } from '../architecture/repository-files.js';
import { IDEMPOTENT, SCHEDULED } from './members.js';
import { npm, type PackedLibrary, run } from './packed-library.js';

/** Before you change the version of an agent, read its source for new default endpoints and detectors. */
const PACKAGES = {
  '@nestjs/observe': '0.3.3',
  '@sentry/nestjs': '11.21.0',
  '@opentelemetry/api': '1.10.0',
  '@opentelemetry/context-async-hooks': '3.1.2',
  '@opentelemetry/exporter-trace-otlp-http': '0.302.0',
  '@opentelemetry/instrumentation': '0.302.0',
  '@opentelemetry/instrumentation-express': '0.74.1',
  '@opentelemetry/instrumentation-http': '0.302.0',
  '@opentelemetry/instrumentation-ioredis': '0.74.1',
  '@opentelemetry/instrumentation-pg': '0.79.1',
  '@opentelemetry/sdk-trace': '3.1.2',
  '@nestjs/schedule': '12.0.2',
  '@nestjs/typeorm': '12.0.3',
  ioredis: '6.2.0',
  pg: '8.23.1',
  typeorm: '1.1.4',
};

/**
 * The source of a script that Node preloads before the application. It starts the tracing agents that the environment
 * variable `AGENTS` names.
 */
const START_AGENTS = `
  import { register } from 'node:module';

  const { AGENTS, MOCK_URL } = process.env;
  const mock = new URL(MOCK_URL);
  if (mock.hostname !== '127.0.0.1') throw new Error('The agents must report to loopback.');

  if (AGENTS.includes('opentelemetry')) {
    register('@opentelemetry/instrumentation/hook.mjs', import.meta.url);
    const { context, trace } = await import('@opentelemetry/api');
    const { AsyncLocalStorageContextManager } = await import('@opentelemetry/context-async-hooks');
    const { OTLPTraceExporter } = await import('@opentelemetry/exporter-trace-otlp-http');
    const { registerInstrumentations } = await import('@opentelemetry/instrumentation');
    const { ExpressInstrumentation } = await import('@opentelemetry/instrumentation-express');
    const { HttpInstrumentation } = await import('@opentelemetry/instrumentation-http');
    const { IORedisInstrumentation } = await import('@opentelemetry/instrumentation-ioredis');
    const { PgInstrumentation } = await import('@opentelemetry/instrumentation-pg');
    const { BatchSpanProcessor, TracerProvider } = await import('@opentelemetry/sdk-trace');
    const exporter = new OTLPTraceExporter({ url: MOCK_URL + '/opentelemetry' });
    const spanProcessors = [new BatchSpanProcessor({ exporter, scheduledDelayMillis: 500 })];
    context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
    trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors }));
    registerInstrumentations({
      instrumentations: [
        new HttpInstrumentation(),
        new ExpressInstrumentation(),
        new IORedisInstrumentation(),
        new PgInstrumentation({ addSqlCommenterCommentToQueries: true, enableTraceContextPropagation: true }),
      ],
    });
  }

  if (AGENTS.includes('sentry')) {
    const Sentry = await import('@sentry/nestjs');
    Sentry.init({
      dsn: 'http://mock@' + mock.host + '/sentry/1',
      tracesSampleRate: 1,
      monitorCronJobs: true,
      spotlight: false,
      sendClientReports: false,
      integrations: (defaults) => [
        ...defaults.filter(({ name }) => !['AwsLambdaWeb', 'Context'].includes(name)),
        Sentry.nodeContextIntegration({ cloudResource: false }),
      ],
    });
  }
`;

const BILLING = `
  import { Body, Controller, Injectable, Param, Post } from '@nestjs/common';
  import { type Attempt, CurrentAttempt, Idempotent, LockContext, Locked, SkipIdempotency } from 'nestjs-distributed-lock';
  import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
  import { Column, Entity, EntityManager, PrimaryColumn } from 'typeorm';
  import { Loan } from './loans.js';

  @Entity()
  @FencedBy('invoice:<id>')
  export class Invoice {
    @PrimaryColumn() id: string;
    @Column() status: string;
    @LockTokenColumn() lockToken?: number;
  }

  const callProvider = (path: string) =>
    fetch(process.env.MOCK_URL + '/provider/' + path, { method: 'POST', signal: AbortSignal.timeout(120_000) }).then((response) => response.text());

  @Injectable()
  export class BillingService {
    constructor(private readonly manager: EntityManager) {}

    @Idempotent('payment:<id>', { recover: true, waitMs: 60_000 })
    @Locked('invoice:<id>')
    async pay(id: string, @CurrentAttempt() attempt?: Attempt<EntityManager>) {
      const { step, transaction } = attempt!;
      await transaction('reserve', async (manager) => void (await manager.update(Invoice, { id }, { status: 'PAYING' })));
      const charge = await step('charge', id, () => callProvider('charges'), { onUnknown: 'rerun', keyTtlMs: 3_600_000 });
      await transaction('book', async (manager) => void (await manager.update(Invoice, { id }, { status: 'PAID' })));
      return { charge };
    }

    /** Waits for the provider while it holds a row lock on a table that is not fenced. */
    @Locked('invoice:<id>', { ttlMs: 6_000, waitMs: 60_000 })
    async review(id: string, reviewer: string) {
      await this.manager.transaction(async (manager) => {
        await manager.query('INSERT INTO review VALUES ($1) ON CONFLICT DO NOTHING', [id]);
        await callProvider('reviews/' + reviewer);
        await manager.update(Invoice, { id }, { status: 'REVIEWED BY ' + reviewer });
      });
    }
  }

  @Controller('invoices/:id')
  export class InvoicesController {
    constructor(private readonly billing: BillingService) {}

    @Post('payment') pay(@Param('id') id: string) {
      return this.billing.pay(id);
    }

    @Post('review') review(@Param('id') id: string, @Body('reviewer') reviewer: string) {
      return this.billing.review(id, reviewer).catch(({ code }) => ({ code }));
    }
  }

  @Controller('loans/:id')
  export class LoansController {
    constructor(private readonly manager: EntityManager, private readonly lock: LockContext) {}

    @Post('review') @SkipIdempotency() @Locked('loan:<id>') async review(@Param('id') id: string) {
      return { token: this.lock.token };
    }

    @Post('correction') correct(@Param('id') id: string, @Body('token') expectedLockToken: number) {
      return this.manager.save(Loan, { id, paid: 50 }, { data: { expectedLockToken } }).catch(({ code }) => ({ code }));
    }
  }
`;

const MODULES = `
  ...(process.env.AGENTS!.includes('sentry') ? [(await import('@sentry/nestjs/setup')).SentryModule.forRoot()] : []),
  ScheduleModule.forRoot(),
  TypeOrmModule.forRoot({ type: 'postgres', url: process.env.DATABASE_URL, entities: [Invoice, Loan, Instalment], synchronize: true }),
  DistributedLockModule.forRoot({
    store: process.env.REDIS_URL,
    namespace: 'shop',
    idempotency: { store: process.env.DATABASE_URL },
  }),
  DistributedLockTypeOrmModule.forRoot(),`;

const MODULE_IMPORTS = `
  import { ScheduleModule } from '@nestjs/schedule';
  import { TypeOrmModule } from '@nestjs/typeorm';
  import { DistributedLockModule } from 'nestjs-distributed-lock';
  import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
  import { BillingService, Invoice, InvoicesController, LoansController } from './billing.js';
  import { Instalment, Loan, LoansService } from './loans.js';
`;

/** Generates, installs and compiles the application, without running any of it. Returns its folder. */
export function buildTracedApplication(library: Pick<PackedLibrary, 'folder' | 'tarball'>): string {
  const folder = join(library.folder, 'shop');
  const cli = join(REPOSITORY, 'node_modules/@nestjs/cli/bin/nest.js');
  const flags = ['--observe', '--skip-git', '--skip-install', '--package-manager', 'npm'];
  run(process.execPath, [cli, 'new', 'shop', ...flags], library.folder);
  install(folder, library.tarball);
  writeFileSync(join(folder, 'start-agents.mjs'), START_AGENTS);
  writeFileSync(join(folder, 'src/billing.ts'), BILLING);
  addReadme(folder);
  addModules(folder);
  run(process.execPath, ['node_modules/typescript/bin/tsc', '-p', 'tsconfig.build.json'], folder);
  return folder;
}

/** Leaves out the template's test runner, linter and CLI, which take most of the time to install. */
function install(folder: string, tarball: string): void {
  const manifest = JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8'));
  const { typescript, '@types/node': nodeTypes } = manifest.devDependencies;
  manifest.devDependencies = { typescript, '@types/node': nodeTypes };
  Object.assign(manifest.dependencies, PACKAGES);
  writeFileSync(join(folder, 'package.json'), JSON.stringify(manifest));
  change(folder, 'tsconfig.json', '"vitest/globals", ', '');
  npm(['install', '--ignore-scripts', '--no-audit', '--prefer-offline', tarball], folder);
}

function addReadme(folder: string): void {
  for (const { name, code } of stepsOf('README.md').at(-1) ?? []) writeFileSync(join(folder, name), code);

  const addToClass = (file: string, imports: string, members: string) => {
    change(folder, file, /^/, imports);
    change(folder, file, /\}\s*$/, `${members}}\n`);
  };
  addToClass(
    'src/app.service.ts',
    `import { Cron } from '@nestjs/schedule'; import { Locked } from 'nestjs-distributed-lock';`,
    `@Locked('invoice:<id>') async settle(id: string) {\n return 'settled ' + id; } ${SCHEDULED}`,
  );
  addToClass(
    'src/app.controller.ts',
    `import { randomUUID } from 'node:crypto'; import { Body, Param, Post } from '@nestjs/common'; import { Idempotent } from 'nestjs-distributed-lock';`,
    `${IDEMPOTENT} @Post('settlements/:id') async settle(@Param('id') id: string) {
      return { result: await this.appService.settle(id) };
    }`,
  );
  // The job runs every second and prints its tick, and the locked method calls the mock
  // provider, which counts overlapping calls.
  change(folder, 'src/app.service.ts', /@Cron\('[^']+'/, `@Cron('* * * * * *'`);
  change(
    folder,
    'src/app.service.ts',
    /remind\(.*\{/,
    `remind(plannedAt?: Date) { console.log('tick', plannedAt?.getTime());`,
  );
  change(
    folder,
    'src/app.service.ts',
    /settle\(.*\{/,
    `$& await fetch(process.env.MOCK_URL + '/provider/settlements', { method: 'POST', signal: AbortSignal.timeout(120_000) });`,
  );
}

function addModules(folder: string): void {
  const isObserved = `process.env.AGENTS!.includes('observe')`;
  const module = 'src/app.module.ts';
  const toMock = `endpoint: process.env.MOCK_URL + '/observe', flushInterval: 1_000,`;
  // The other agents may begin an export in the context of a request. Observe logs an error if that outlasts the request.
  const withoutExports = `outgoing: { http: { ignore: (url: string) => !url.includes('/provider/') } },`;
  change(
    folder,
    module,
    /(ObserveModule\.forRoot\(\{)(.*?\}\)),/s,
    `...(${isObserved} ? [$1 ${toMock} ${withoutExports} $2] : []), ${MODULES}`,
  );
  change(folder, module, /^/, MODULE_IMPORTS);
  change(folder, module, 'controllers: [', '$&InvoicesController, LoansController, ');
  change(folder, module, 'providers: [', '$&BillingService, LoansService, ');
  change(
    folder,
    'src/main.ts',
    'instrument: ObserveInstrument',
    `instrument: ${isObserved} ? ObserveInstrument : undefined`,
  );
  change(
    folder,
    'src/main.ts',
    /await app\.listen\(.*/,
    `app.enableShutdownHooks(); await app.listen(process.env.PORT!, '127.0.0.1');`,
  );
}

function change(folder: string, file: string, from: string | RegExp, to: string): void {
  const code = readFileSync(join(folder, file), 'utf8');
  const changed = code.replace(from, to);
  if (changed === code) throw new Error(`${file} has no ${String(from)}:\n${code}`);
  writeFileSync(join(folder, file), changed);
}
