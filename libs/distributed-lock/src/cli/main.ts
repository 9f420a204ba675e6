#!/usr/bin/env node
// The executable behind `npx nestjs-distributed-lock`. It passes the arguments to `run()`.

import { run } from './run.js';

process.exitCode = await run(process.argv.slice(2), process);
