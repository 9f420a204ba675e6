// Bundles application.ts with Nest, its scheduler and one release of the library, and runs that code on virtual time.
import { createRequire } from 'node:module';
import { isAbsolute, join } from 'node:path';
import { compileFunction, runInThisContext } from 'node:vm';
import { build } from 'esbuild';

import { changed, type SourceChange } from '../load-world.js';
import type { VirtualTime } from './time.js';

export type LoadedRelease = typeof import('./application.js');

const REPOSITORY = join(import.meta.dirname, '../..');
/** The packages that use clocks or `Reflect`, or are ES modules. The others are loaded as usual. */
const BUNDLED =
  /^(?:@nestjs\/(?:common|core|schedule)\b|(?:nestjs-distributed-lock|cron|luxon|reflect-metadata|tslib|acorn|iterare)$)/;

/** @param root the folder with the sources of an earlier release. Default: the checkout */
export async function loadRelease(
  time: VirtualTime,
  { root = REPOSITORY, changes = [] }: { root?: string; changes?: readonly SourceChange[] } = {},
): Promise<LoadedRelease> {
  const { outputFiles } = await build({
    entryPoints: [join(import.meta.dirname, 'application.ts')],
    bundle: true,
    write: false,
    platform: 'node',
    format: 'cjs',
    target: 'es2022',
    logLevel: 'error',
    tsconfigRaw: { compilerOptions: { experimentalDecorators: true } },
    alias: { 'nestjs-distributed-lock': join(root, 'libs/distributed-lock/src/index.ts') },
    define: {
      'Date.now': 'simulatedWallMs',
      'Math.random': 'simulatedRandom',
      'import.meta.url': JSON.stringify(join(REPOSITORY, 'package.json')),
    },
    plugins: [
      {
        name: 'packages without timers',
        setup: (bundle) =>
          bundle.onResolve({ filter: /^[^./]/ }, ({ path }) =>
            BUNDLED.test(path) || isAbsolute(path) ? undefined : { external: true },
          ),
      },
      ...(changes.length > 0 ? [changed(changes)] : []),
    ],
  });
  const globals = time.globals();
  const require = createRequire(join(REPOSITORY, 'package.json'));
  const module = { exports: {} };
  const given = {
    ...globals,
    module,
    require: (name: string): unknown => (/(?:perf_hooks|^node:timers)$/.test(name) ? globals : require(name)),
    // Releases must not find each other's global state, as they would in one process.
    globalThis: Object.setPrototypeOf({ ...globals }, runInThisContext('globalThis') as object) as object,
  };
  const code = (outputFiles[0]?.text ?? '').replaceAll('new Date()', 'new Date(simulatedWallMs())');
  compileFunction(`'use strict'; {${code}}`, Object.keys(given)).call(undefined, ...Object.values(given));
  return module.exports as LoadedRelease;
}
