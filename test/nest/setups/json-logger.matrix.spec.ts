import { spawnSync } from 'node:child_process';
import { join } from 'node:path';

const CODES = ['MONGODB_DATABASE_UNNAMED', 'STORE_IN_MEMORY'];

it.each([
  ['create()', { json: CODES, plain: [] }],
  ['bufferLogs', { json: CODES, plain: [] }],
  ['useLogger()', { json: CODES, plain: CODES }], // Nest prints its own first lines in plain text, too
  ['no application', { json: [], plain: ['MONGODB_DATABASE_UNNAMED'] }],
])('with %s, the warnings of the boot are printed as %j', (setup, printed) => {
  const scripts = ['../../support/processes/run-typescript.mjs', 'json-logger-process.ts'].map((path) =>
    join(import.meta.dirname, path),
  );
  const { stdout, stderr } = spawnSync(process.execPath, [...scripts, setup], {
    encoding: 'utf8',
    env: { ...process.env, NODE_ENV: 'production' },
  });
  const codesIn = (isJson: boolean) =>
    (stdout + stderr)
      .split('\n')
      .filter((line) => line.startsWith('{') === isJson)
      .flatMap((line) => CODES.filter((code) => line.includes(`[${code}]`)));
  expect({ json: codesIn(true), plain: codesIn(false) }).toEqual(printed);
});
