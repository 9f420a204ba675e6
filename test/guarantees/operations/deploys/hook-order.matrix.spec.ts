// Nest has changed the order of its hooks in 11.0 and in 12.8. Our steps must keep their places in each order.
import { execFileSync } from 'node:child_process';
import { mkdtempSync, realpathSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';

import { buildSync } from 'esbuild';

import { REPOSITORY } from '../../../architecture/repository-files.js';
import { installVersions } from '../../../support/other-versions.js';

const STEPS = ['afterBootstrap', 'begin', 'drain', 'finish', 'close'];
const AT_EACH_HOOK = {
  onApplicationBootstrap: { begun: [], call: 'done', isListening: false },
  onModuleDestroy: { begun: STEPS.slice(0, 2), call: 'done', isListening: true },
  beforeApplicationShutdown: { begun: STEPS.slice(0, 2), call: 'done', isListening: true },
  onApplicationShutdown: { begun: STEPS.slice(0, 4), call: 'SHUTTING_DOWN', isListening: false },
};

/** Runs the application and the library from below `project`, so that Node gives both that project's Nest. */
function runIn(project: string): unknown {
  const folder = mkdtempSync(join(project, 'node_modules/.hook-order-'));
  try {
    const outfile = join(folder, 'main.mjs');
    buildSync({
      entryPoints: [join(import.meta.dirname, 'hook-order-process.ts')],
      outfile,
      bundle: true,
      packages: 'external',
      platform: 'node',
      format: 'esm',
      target: 'node26',
      logLevel: 'error',
    });
    return JSON.parse(execFileSync(process.execPath, [outfile], { encoding: 'utf8' }));
  } finally {
    rmSync(folder, { recursive: true });
  }
}

it.each([
  ['Nest 10', () => installVersions('nest-10')],
  ['Nest 11', () => installVersions('nest-11')],
  ['Nest 12.5', () => installVersions('nest-12.5')],
  ['the locked Nest', () => REPOSITORY],
])('keeps the order of its steps around the hooks of ordinary and global modules, on %s', (_, install) => {
  const project = install();
  const nest = realpathSync(join(project, 'node_modules/@nestjs/core/index.js'));

  expect(runIn(project)).toEqual({
    nest: pathToFileURL(nest).href,
    steps: STEPS,
    seen: {
      'ordinary, imported first': AT_EACH_HOOK,
      'global, imported first': AT_EACH_HOOK,
      'ordinary, imported last': AT_EACH_HOOK,
      'global, imported last': AT_EACH_HOOK,
    },
  });
});
