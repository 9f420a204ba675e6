import { spawnSync } from 'node:child_process';
import { join } from 'node:path';

import { databases } from '../../support/databases.js';
import { Opened } from '../../support/opened.js';

const opened = new Opened();

it.each([
  ['a logger', ['[READ_BEFORE_LOCK]']],
  ['a logger without warnings', []],
  ['a listener', ['[READ_BEFORE_LOCK]']],
])('an early read in an application with %s prints %j', async (setup, printed) => {
  const { place } = opened.server(await databases.sqlite.start());
  const scripts = ['../../support/processes/run-typescript.mjs', 'early-read-process.ts'].map((path) =>
    join(import.meta.dirname, path),
  );
  const { status, stdout, stderr } = spawnSync(process.execPath, [...scripts, place, setup], {
    encoding: 'utf8',
    env: { ...process.env, NODE_ENV: 'development' },
  });
  expect({ status, stderr }).toMatchObject({ status: 0 });
  expect((stdout + stderr).match(/\[[A-Z_]+\]|heard \w+/g) ?? []).toEqual(printed);
});
