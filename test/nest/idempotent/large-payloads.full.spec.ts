import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';

it('serves payloads of 20 MB with a heap of 256 MB', async () => {
  const files = ['../../support/processes/run-typescript.mjs', 'large-payloads-process.ts'];
  const { stdout } = await promisify(execFile)(process.execPath, [
    '--max-old-space-size=256',
    ...files.map((file) => join(import.meta.dirname, file)),
  ]);
  expect(stdout.trim().split('\n')).toEqual([
    'rows: 201',
    'many keys: 201',
    'many open arrays: 201',
    'deep objects: 201',
    'business key: 201',
    'business key with other data: 422',
    'encrypted response: 201',
    'input and result of a step: 201',
    'shared object: 45',
    'shared string: 45',
  ]);
}, 300_000);
