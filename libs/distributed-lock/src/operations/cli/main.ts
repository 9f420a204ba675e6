#!/usr/bin/env node
// The executable behind `npx nestjs-distributed-lock`. It passes the arguments to `run()`.

import { run } from './run.js';
import { TICK_COMMANDS } from './ticks.js';

const argv = process.argv.slice(2);
process.exitCode = await run(argv, process);
// These commands create the application's providers. After a failed boot, nothing can close what they have opened.
if (['audit', ...TICK_COMMANDS].some((command) => argv.includes(command)))
  process.stdout.write('', () => process.exit());
