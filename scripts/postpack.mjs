// npm runs this after `npm pack`. It packs the same files again, with a manifest that has nothing of the development set-up.
// The repository's manifest needs `prepare` for installations from git. It is never edited, so an interrupted run leaves it whole.
import { cpSync, existsSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join, resolve } from 'node:path';
import { npm, REPOSITORY } from './clone.mjs';

const MODULE_TO_COPY = 'apps/demo-billing/src/pending-payments';
const DEVELOPMENT_FIELDS = ['scripts', 'devDependencies', 'overrides', 'allowScripts'];

const manifest = JSON.parse(readFileSync(join(REPOSITORY, 'package.json'), 'utf8'));
const { INIT_CWD = '.', npm_config_pack_destination: destination = '.', npm_command: command } = process.env;
const tarball = resolve(INIT_CWD, destination, `${manifest.name}-${manifest.version}.tgz`);
if (command === 'pack' && existsSync(tarball)) repack();

function repack() {
  const staging = mkdtempSync(join(tmpdir(), 'repack-'));
  try {
    for (const file of ['README.md', 'CHANGELOG.md', 'SECURITY.md', 'LICENSE', MODULE_TO_COPY])
      cpSync(join(REPOSITORY, file), join(staging, file), { recursive: true });
    // The manifest's `files` selects the pages among these.
    cpSync(join(REPOSITORY, 'docs'), join(staging, 'docs'), {
      recursive: true,
      filter: (path) => basename(path) !== '.vitepress',
    });
    const dist = join(REPOSITORY, 'dist');
    cpSync(dist, join(staging, 'dist'), {
      recursive: true,
      filter: (path) => path === dist || statSync(path).isFile(), // the folders belong to the demo and the docs
    });
    for (const field of DEVELOPMENT_FIELDS) delete manifest[field];
    writeFileSync(join(staging, 'package.json'), `${JSON.stringify(manifest, null, 2)}\n`);
    npm(['pack', staging, '--pack-destination', dirname(tarball), '--loglevel=error', '--json=false']);
  } finally {
    rmSync(staging, { recursive: true, force: true });
  }
}
