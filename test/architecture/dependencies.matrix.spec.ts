// Runs the installer in a small repository whose packages are local tarballs.
import { cpSync, mkdirSync, mkdtempSync, realpathSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, relative } from 'node:path';

import { npm, run } from '../packaging/packed-library.js';
import { REPOSITORY } from './repository-files.js';

const OFFLINE = ['--offline', '--no-audit', '--no-fund'];
let root: string;
beforeAll(() => void (root = realpathSync(mkdtempSync(join(tmpdir(), 'lock-install-')))));
afterAll(() => rmSync(root, { recursive: true }));

function writePackage(folder: string, manifest: object, code = '') {
  mkdirSync(folder, { recursive: true });
  writeFileSync(join(folder, 'package.json'), JSON.stringify({ version: '1.0.0', ...manifest }));
  writeFileSync(join(folder, 'index.js'), `#!/usr/bin/env node\n${code}`);
}

/** Makes `folder` depend on a package with the program `tool`, which prints `name` through a nested dependency. */
function dependOn(folder: string, name: string) {
  const source = join(root, 'sources', name);
  const manifest = {
    name,
    bin: { tool: 'index.js' },
    dependencies: { inner: '*' },
    bundleDependencies: ['inner'],
  };
  writePackage(source, manifest, "require('inner');");
  writePackage(join(source, 'node_modules/inner'), { name: 'inner' }, `console.log('${name}');`);
  run('tar', ['-czf', `${name}.tgz`, name], join(root, 'sources'));
  writePackage(folder, { devDependencies: { [name]: `file:${relative(folder, source)}.tgz` } });
  npm(['install', ...OFFLINE], folder);
}

it('repairs the linked packages and the programs of the root after npm install', () => {
  cpSync(join(REPOSITORY, 'scripts'), join(root, 'scripts'), { recursive: true });
  dependOn(root, 'compiler');
  dependOn(join(root, 'test/packages/tests'), 'old-compiler');
  const node = (...args: string[]) => run(process.execPath, args, root).trim();

  node('scripts/install.mjs', 'tests');
  npm(['install', ...OFFLINE], root);
  node('scripts/install.mjs', 'tests');

  expect([node('node_modules/.bin/tool'), node('node_modules/old-compiler')]).toEqual([
    'compiler',
    'old-compiler',
  ]);
});
