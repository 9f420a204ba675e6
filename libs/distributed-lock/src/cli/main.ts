#!/usr/bin/env node
// The executable behind `npx nestjs-distributed-lock`. It passes the arguments to `run()`.

import { run } from './run.js';

const argv = process.argv.slice(2);
process.exitCode = await run(argv, process);
// `audit` creates the application's providers. After a failed boot, nothing can close what they have opened.
if (argv.includes('audit')) process.stdout.write('', () => process.exit());
