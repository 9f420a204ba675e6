import { mkdtempSync, readFileSync, realpathSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { npm } from '../../packaging/packed-library.js';
import { inRotation } from '../../support/rotation.js';

/**
 * Installs these versions from the registry, and runs the programs of the Mongoose plugin with them. Those also use the
 * stores, fenced transactions and steps. In CI, the slower specs that depend on the driver take turns.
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
    const slower = inRotation(['steps.matrix', 'timeouts.full', 'fence.full', 'recipe.full']);
    for (const spec of ['plugin/fenced-by.matrix', 'plugin/compiled-models.matrix', ...slower])
      describe(spec, () => void jest.requireActual<object>(`./${spec}.spec`));
  });
}
