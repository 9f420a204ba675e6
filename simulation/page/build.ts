import { createHash } from 'node:crypto';
import { mkdir, readFile, writeFile } from 'node:fs/promises';
import { join, resolve } from 'node:path';
import { build, type Plugin } from 'esbuild';
import { GIVEN } from '../given.js';
import { bundleWorld, type SourceChange } from '../load-world.js';

const BROWSER = resolve(import.meta.dirname, 'browser');
/** What idempotency uses of Node's `Buffer` in a story: sizes of results, and the revision of an unfinished call. */
const BUFFER = `const Buffer = {
  isBuffer: () => false,
  byteLength: (text) => new TextEncoder().encode(text).length,
  from: (text) => ({ toString: () => text }),
};`;
/** The default location of the page. */
export const PAGE = resolve(import.meta.dirname, '../../dist/break-it-yourself');

/**
 * Writes the page "Break it yourself" into `folder`. It works from there without a server.
 *
 * @param changes of the library, by which a test makes a mistake on purpose
 * @returns the version of the simulated world, which changes with every change of it and of the library
 */
export async function buildPage(folder: string, changes: readonly SourceChange[] = []): Promise<string> {
  await mkdir(folder, { recursive: true });
  const everything = await bundleWorld(changes);
  const version = createHash('sha256').update(everything).digest('hex').slice(0, 8);
  const world = simulatedWorld(BUFFER + everything, version);
  await bundle('main.ts', join(folder, 'page.js'), world);
  await bundle('story.ts', join(folder, 'story.js'), world);
  await build({ entryPoints: [`${BROWSER}/page.css`, `${BROWSER}/story.css`], outdir: folder, minify: true });
  const html = await readFile(`${BROWSER}/index.html`, 'utf8');
  await writeFile(join(folder, 'index.html'), html.replace(/(<pre>.*?<\/pre>)|\n\s*/gs, '$1 '));
  return version;
}

async function bundle(entry: string, outfile: string, world: Plugin): Promise<void> {
  await build({
    entryPoints: [`${BROWSER}/${entry}`],
    bundle: true,
    outfile,
    format: 'iife',
    target: 'es2022',
    minify: true,
    keepNames: entry === 'story.ts', // errors are shown with their names
    plugins: [world],
  });
}

/** Has the place of simulated-world.ts. */
const simulatedWorld = (code: string, version: string): Plugin => ({
  name: 'the simulated world',
  setup(bundler) {
    bundler.onLoad({ filter: /simulated-world\.ts$/ }, () => ({
      contents: `export const VERSION = '${version}';
        export function makeWorld(given) {
          const { ${Object.keys(GIVEN).join()} } = given;
          ${code}
        }`,
      loader: 'js',
    }));
  },
});
