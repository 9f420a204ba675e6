import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { COMPILE_TIMEOUT_MS, compileDemo } from './demo-run.js';
import { expectToAddUpOn } from './few-faults.js';

const folder = mkdtempSync(join(tmpdir(), 'demo-spec-'));
beforeAll(() => compileDemo(), COMPILE_TIMEOUT_MS);
afterAll(() => rmSync(folder, { recursive: true }));

it('The demo charges every invoice once on SQLite while workers are paused and killed', async () => {
  await expectToAddUpOn(`sqlite:${join(folder, 'invoices.db')}`, folder);
});
