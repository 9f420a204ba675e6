// The `audit` command, which lists an application's locked methods and its boot warnings. `run()` calls it.

import { existsSync } from 'node:fs';
import { resolve } from 'node:path';
import { pathToFileURL } from 'node:url';

import { NEWEST_STRICT } from '../core/index.js';
import { AUDIT, type LockAudit } from '../nest/index.js';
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
  if (!existsSync(file)) throw new UsageError(`There is no file ${file}. Compile the application first.`);
  const exported = (await import(pathToFileURL(resolve(file)).href)) as Record<string, unknown>;
  const root = rootModuleIn(exported);
  if (!root) throw new UsageError(`${file} exports no module. Name the file of the root module.`);
  return reportOn(root);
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

export async function reportOn(root: new () => object): Promise<CommandResult> {
  const { NestFactory } = await import('@nestjs/core');
  const app = await NestFactory.create(root, { logger: false, abortOnError: false });
  try {
    const {
      audit: methods,
      applicationWarnings = [],
      strictAudit,
    } = app.get<LockAudit>(AUDIT, { strict: false });
    const warnings = [...applicationWarnings, ...methods.flatMap((method) => method.warnings)];
    const lines = methods.map(({ method, keys, store, guards, isIdempotent }) => {
      const protection =
        guards.length > 0 ? `stale writes to ${guards.join(', ')} are rejected` : 'no guarded table';
      return `${method}\n  ${keys.join(', ') || 'a function makes its key'}; store ${store}; ${protection}; ${isIdempotent ? 'idempotent' : 'not idempotent'}`;
    });
    const shown = [...warnings, ...(strictAudit?.advisory ?? [])];
    const found = shown.length > 0 ? shown.map((warning) => `- ${warning}`) : ['Nothing to warn of.'];
    // What the boot only warns of is advice, so the audit of an existing application keeps passing.
    const failsBoot = (strictAudit?.rejected?.length ?? 0) > 0;
    const text = [...lines, '', ...found, ...strictLines(strictAudit)].join('\n');
    return { text, data: methods, isFine: warnings.length === 0 && !failsBoot };
  } finally {
    await app.close();
  }
}

function strictLines(audit: LockAudit['strictAudit']): readonly string[] {
  const { version, rejected, tolerated } = audit ?? {};
  if (!rejected || !tolerated) return [];
  const indented = (mistakes: readonly string[]): string[] => mistakes.map((mistake) => `  ${mistake}`);
  const ofOwnSet = rejected.length > 0 ? ['', `strict: '${version}' rejects:`, ...indented(rejected)] : [];
  if (version === NEWEST_STRICT) return ofOwnSet;
  return [
    ...ofOwnSet,
    '',
    `strict: '${NEWEST_STRICT}' is not set. ${tolerated.length > 0 ? 'It would reject:' : `It would reject nothing ${rejected.length > 0 ? 'else ' : ''}at boot.`}`,
    ...indented(tolerated),
    'Its other rules apply to calls. Before you set it, look for their warnings in the log: node_modules/nestjs-distributed-lock/docs/reference/strict.md',
  ];
}

function isClass(value: unknown): value is new () => object {
  return typeof value === 'function' && /^class\b/.test(Function.prototype.toString.call(value));
}
