// npm run simulate [-- --minutes N --seed S]: lets faults strike the library's core in a simulated world. See simulation/README.md.
import { join } from 'node:path';
import { becomeNode } from './pass-through.mjs';
import { REPOSITORY, requireNode } from './clone.mjs';
import { installDependencies } from './dependencies.mjs';

requireNode();
installDependencies('tests');
const runner = join(REPOSITORY, 'test/support/processes/run-typescript.mjs');
// Millions of small objects live for a moment only.
becomeNode([
  '--max-semi-space-size=64',
  runner,
  join(REPOSITORY, 'simulation/main.ts'),
  ...process.argv.slice(2),
]);
