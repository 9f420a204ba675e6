import { mkdtempSync, readFileSync, realpathSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { npm } from '../../packaging/packed-library.js';

/** Installs these versions from the registry, and runs the specs that depend on the driver with them. */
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
    for (const spec of ['steps.matrix', 'timeouts.full', 'fence.full', 'recipe.full'])
      jest.requireActual<object>(`./${spec}.spec`);
  });
}
