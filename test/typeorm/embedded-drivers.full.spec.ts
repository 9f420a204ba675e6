import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';

import { installPinned } from '../support/pinned-packages.js';

const PACKAGES = { '@electric-sql/pglite': '0.6.4', 'pg-mem': '3.0.14', 'typeorm-pglite': '0.3.4' };

it.each(['PGlite', 'pg-mem'])(
  'fails the boot on %s with advice that works, and leaves its data alone',
  async (name) => {
    const { stdout } = await promisify(execFile)(process.execPath, [
      join(import.meta.dirname, '../support/processes/run-typescript.mjs'),
      join(import.meta.dirname, 'embedded-drivers-process.ts'),
      installPinned('embedded-drivers', PACKAGES),
      name,
    ]);
    expect(stdout.trim().split('\n')).toEqual([
      expect.stringMatching(/PGlite or pg-mem.*PostgreSQL server.*LockTesting\.setup\(\)/),
      '0 rows',
      '1 rows',
    ]);
  },
);
