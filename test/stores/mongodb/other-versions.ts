import { mkdtempSync, readFileSync, realpathSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { npm } from '../../packaging/packed-library.js';

/**
 * Installs these versions from the registry, and runs the programs of the Mongoose plugin with them. Those also use the
 * stores, fenced transactions and steps. The specs that wait for real timeouts run only with the locked driver.
 */
export function describeWithVersions(dependencies: { mongodb: string; mongoose: string }): void {
  const folder = realpathSync(mkdtempSync(join(tmpdir(), 'lock-mongodb-')));
  afterAll(() => rmSync(folder, { recursive: true }));
  writeFileSync(join(folder, 'package.json'), JSON.stringify({ dependencies }));
  npm(['install', '--ignore-scripts', '--no-audit'], folder);
  const versions = Object.keys(dependencies).map((name) => {
    const installed = join(folder, 'node_modules', name);
    jest.doMock(name, () => jest.requireActual<object>(installed));
    return `${name} ${JSON.parse(readFileSync(join(installed, 'package.json'), 'utf8')).version}`;
  });
  describe(`With ${versions.join(' and ')},`, () => {
    jest.requireActual<object>('./plugin/fenced-by.matrix.spec');
  });
}
