import { readFile } from 'node:fs/promises';
import { resolve } from 'node:path';
import { build, type Plugin } from 'esbuild';
import { GIVEN } from './given.js';

/** What a loaded world can do. */
export type LoadedWorld = typeof import('./world/index.js');

/** A change of the library's sources, by which a test makes a mistake on purpose. */
export interface SourceChange {
  /** Under `libs/distributed-lock/src`. */
  readonly file: string;
  /** It has to be there exactly once. */
  readonly instead: string;
  readonly write: string;
}

const SOURCES = resolve(import.meta.dirname, '../libs/distributed-lock/src');
const WORLD = resolve(import.meta.dirname, 'world');

/**
 * The code of the world, with the library's core in it: a function that makes it from what is passed to {@link loadWorld}. It runs in
 * browsers as well.
 *
 * Async functions become generators. So every `await` goes through the `Promise` that the code is given.
 */
export async function bundleWorld(
  changes: readonly SourceChange[] = [],
  plugins: readonly Plugin[] = [],
  entry = 'index.ts',
): Promise<string> {
  const { outputFiles } = await build({
    entryPoints: [resolve(WORLD, entry)],
    bundle: true,
    write: false,
    format: 'iife',
    globalName: 'world',
    target: 'es2022',
    supported: { 'async-await': false, 'async-generator': false, 'for-await': false },
    plugins: [otherPlatform, ...plugins, ...(changes.length > 0 ? [changed(changes)] : [])],
  });
  const bundled = outputFiles[0]?.text ?? '';
  if (!ASYNC_HELPER.test(bundled)) throw new Error('esbuild writes async functions differently now.');
  const code = withLastingGenerators(
    bundled.replace(ASYNC_HELPER, 'var __async = simulatedJobs.runAsync;\nvar steps = [];\n'),
  );
  return `${code}\nreturn world;`;
}

/** What esbuild writes to run the generators that it makes of async functions. Ours does the same with a quarter of the work. */
const ASYNC_HELPER = /var __async = [^]*?\n {2}};\n/;

/**
 * The beginning of an async function or method, as esbuild writes it. The indentation says that it stands in no other function:
 *
 *     async pay(bill) {        pay(bill) {
 *                                return __async(this, null, function* () {
 */
const ASYNC_FUNCTION =
  /^((?: {2}function \w+| {4}(?:static )?[\w#.[\]]+)\(([^()]*)\) \{\n +return __async\(this, )(null|arguments), function\* \((.*)\) \{$/gm;

/** Has each generator function made once, and not at each call. A new one costs twenty times as much as a call. */
function withLastingGenerators(code: string): string {
  let count = 0;
  return code.replace(ASYNC_FUNCTION, (_, head: string, outer: string, args: string, inner: string) => {
    // The outer function has applied the defaults. In the list of arguments, `graceMs = 1e4` would be an assignment.
    const names = outer.replace(/ = [^,]*/g, '');
    const [given, params] = args === 'null' ? [`[${names}]`, names] : [args, inner];
    return `${head}${given}, steps[${count++}] ??= function* (${params}) {`;
  });
}

/** Runs the code of {@link bundleWorld}. */
export function loadWorld(code: string): LoadedWorld {
  return loadBundle(code);
}

/** @param more names that the code finds, beside those that the simulated world finds */
export function loadBundle<T>(code: string, more: Readonly<Record<string, unknown>> = {}): T {
  const given = { ...GIVEN, ...more };
  // eslint-disable-next-line @typescript-eslint/no-implied-eval -- our own code, as esbuild has bundled it
  const make = new Function(...Object.keys(given), code) as (...given: unknown[]) => T;
  return make(...Object.values(given));
}

/** Lets each slash of the pattern match a backslash too, which esbuild's paths have on Windows. */
function pathFilter({ source }: RegExp): RegExp {
  return new RegExp(source.replaceAll('\\/', '[\\\\/]'));
}

const otherPlatform: Plugin = {
  name: 'the platform of the simulated world',
  setup(bundle) {
    bundle.onResolve({ filter: /\/platform\.js$/ }, ({ importer }) =>
      importer.startsWith(SOURCES) ? { path: resolve(WORLD, 'platform.ts') } : undefined,
    );
  },
};

export function changed(changes: readonly SourceChange[]): Plugin {
  return {
    name: 'mistakes on purpose',
    setup(bundle) {
      bundle.onLoad({ filter: pathFilter(/distributed-lock\/src\/.*\.ts$/) }, async ({ path }) => {
        let contents = await readFile(path, 'utf8');
        for (const { file, instead, write } of changes) {
          if (path !== resolve(SOURCES, file)) continue;
          if (contents.split(instead).length !== 2)
            throw new Error(`${file} does not have this exactly once any more: ${instead}`);
          contents = contents.replace(instead, () => write);
        }
        return { contents, loader: 'ts' };
      });
    },
  };
}
