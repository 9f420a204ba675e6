// npm runs this before it packs the library or installs it from git. With --install, `npm pack` also works in a fresh clone.
import { requireNode } from './clone.mjs';
import { installDependencies } from './dependencies.mjs';
import { buildLibrary } from './prepare.mjs';

requireNode();
if (process.argv.includes('--install')) installDependencies();
buildLibrary();
