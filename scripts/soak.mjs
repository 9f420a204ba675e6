// npm run soak [-- --minutes N --seed S]: installs and fetches what is missing, then lets faults strike until the time is over.
import { join } from 'node:path';
import { fetchMissingServers } from './fetch-servers.mjs';
import { becomeNode } from './pass-through.mjs';
import { REPOSITORY, requireNode, say } from './clone.mjs';
import { installDependencies } from './dependencies.mjs';

requireNode();
installDependencies('tests');
fetchMissingServers(say);
const runner = join(REPOSITORY, 'test/support/processes/run-typescript.mjs');
becomeNode([runner, join(REPOSITORY, 'test/soak/main.ts'), ...process.argv.slice(2)]);
