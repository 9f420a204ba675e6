// npm run demo [-- options]: installs and builds what is missing, then runs the demo as if it had been started directly.
import { join } from 'node:path';
import { becomeNode } from './pass-through.mjs';
import { REPOSITORY, requireNode } from './clone.mjs';
import { installDependencies } from './dependencies.mjs';
import { buildDemo, buildPage, HARNESS } from './prepare.mjs';

requireNode();
installDependencies();
buildDemo();
if (process.argv.includes('--serve')) buildPage();
becomeNode([join(REPOSITORY, HARNESS, 'main.js'), ...process.argv.slice(2)]);
