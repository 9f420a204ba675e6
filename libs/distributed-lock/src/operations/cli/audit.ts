// The `audit` command, which lists an application's locked methods and its boot warnings. `run()` calls it.

import { existsSync } from 'node:fs';
import { resolve } from 'node:path';
import { pathToFileURL } from 'node:url';

import { rejectMistakes } from '../../core/index.js';
import { AUDIT } from '../../nest/index.js';
import type { LockAudit } from '../../checks/index.js';
import { PERSISTENCE, type RequiredPersistence, storeMistakes } from '../../module/index.js';
import type { CommandResult } from './commands.js';
import { UsageError, type CliArgs } from './args.js';

/** `@Module()` stores each of its options as metadata of that name. */
const MODULE_KEYS = ['imports', 'providers', 'controllers'];

/**
 * Creates the application and lists its locked methods. The application is not started: no schedule runs, no leader
 * campaigns and no server listens. Its providers are instantiated, so its databases must be reachable.
 */
export async function audit({ key: file }: CliArgs): Promise<CommandResult> {
  if (!file)
    throw new UsageError('Which application? Name the compiled root module: audit dist/app.module.js');
  // Its shutdown hooks may do work, or wait for something that was never started. The process exits instead.
  return reportOn(await loadRootModule(file), { closes: false });
}

export async function loadRootModule(file: string): Promise<new () => object> {
  if (!existsSync(file)) throw new UsageError(`There is no file ${file}. Compile the application first.`);
  const exported = (await import(pathToFileURL(resolve(file)).href)) as Record<string, unknown>;
  const root = rootModuleIn(exported);
  if (!root) throw new UsageError(`${file} exports no module. Name the file of the root module.`);
  return root;
}

/**
 * Finds the exported module that no other exported module imports. The file may also export controllers and providers.
 */
export function rootModuleIn(exported: Readonly<Record<string, unknown>>): (new () => object) | undefined {
  const classes = Object.values({ ...(exported['default'] as object), ...exported }).filter(isClass);
  const modules = classes.filter((each) => MODULE_KEYS.some((key) => Reflect.hasMetadata(key, each)));
  const imported = modules.flatMap(
    (each) => (Reflect.getMetadata('imports', each) as unknown[] | undefined) ?? [],
  );
  return modules.find((each) => !imported.includes(each)) ?? classes[0];
}

export async function reportOn(
  root: new () => object,
  { closes } = { closes: true },
): Promise<CommandResult> {
  const { NestFactory } = await import('@nestjs/core');
  const ofStores: string[] = (storeMistakes.value = []);
  const app = await NestFactory.create(root, { logger: false, abortOnError: false })
    // A provider that uses such a store fails with a less helpful error.
    .catch((error: unknown) => (rejectMistakes(ofStores), Promise.reject(error as Error)))
    .finally(() => (storeMistakes.value = undefined));
  try {
    const report = app.get<LockAudit>(AUDIT, { strict: false });
    const { audit: methods, calls, applicationWarnings, mistakes } = report;
    const persistence = app.get<RequiredPersistence>(PERSISTENCE, { strict: false });
    const ofServers = [...(await persistence.mistakes()), ...(await report.failedChecks())];
    const rejected = [...new Set([...ofStores, ...mistakes.rejected, ...ofServers])];
    const lines = methods.map(({ method, keys, store, guards, isIdempotent, rerunsTicks }) => {
      const protection =
        guards.length > 0 ? `stale writes to ${guards.join(', ')} are rejected` : 'no guarded table';
      const ticks =
        rerunsTicks === undefined ? '' : `; an interrupted tick ${rerunsTicks ? 'runs again' : 'fails'}`;
      return `${method}\n  ${keys.join(', ') || 'a function makes its key'}; store ${store}; ${protection}; ${isIdempotent ? 'idempotent' : 'not idempotent'}${ticks}`;
    });
    lines.push(...describeCalls(calls));
    const shown = [...applicationWarnings, ...mistakes.advisory];
    const found = shown.length > 0 ? shown.map((warning) => `- ${warning}`) : ['Nothing to warn of.'];
    const failsBoot = rejected.length > 0;
    const text = [...lines, '', ...found, ...rejected.map((one) => `The boot fails: ${one}`)].join('\n');
    return { text, data: methods, isFine: applicationWarnings.length === 0 && !failsBoot };
  } finally {
    if (closes) await app.close();
  }
}

const AFTER_CRASH: Readonly<Record<LockAudit['calls'][number]['onCrash'], string>> = {
  stop: 'its retry stops, until an operator settles the call',
  reject: 'its retry stops, until an operator settles the call',
  rerun:
    'its retry runs again, and repeats each effect outside a step, attempt.transaction() or transactional',
  function: 'its onCrash function decides',
};

function describeCalls(calls: LockAudit['calls']): string[] {
  if (calls.length === 0) return [];
  const lines = [
    '',
    'After a crash:',
    ...calls.map(({ method, onCrash }) => `  ${method}: ${AFTER_CRASH[onCrash]}`),
  ];
  const bound = calls
    .filter(({ isBoundToFirstUser }) => isBoundToFirstUser)
    .map(({ method }) => `  ${method}`);
  if (bound.length === 0) return lines;
  const heading =
    "Business keys without caller. A second user gets IDEMPOTENCY_KEY_REUSED. If users share the result, write caller: 'anybody':";
  return [...lines, '', heading, ...bound];
}

function isClass(value: unknown): value is new () => object {
  return typeof value === 'function' && /^class\b/.test(Function.prototype.toString.call(value));
}
