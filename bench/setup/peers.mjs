// The libraries that we are compared with. They are installed into a folder of the benchmark's own, in exactly these versions.
import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';

const FOLDER = join(import.meta.dirname, '../../.cache/bench');
const MANIFEST = join(FOLDER, 'package.json');
const INSTALLED = join(FOLDER, 'installed.json');

const require = createRequire(MANIFEST);
const { version: ioredis } = createRequire(import.meta.url)('ioredis/package.json');

const VERSIONS = {
  'redis-semaphore': '6.0.0',
  '@node-idempotency/nestjs': '1.0.4',
  '@node-idempotency/storage-adapter-redis': '1.0.2',
  ioredis, // for redis-semaphore
};

export function installPeers() {
  const manifest = JSON.stringify({ private: true, dependencies: VERSIONS }, null, 2);
  if (existsSync(INSTALLED) && readFileSync(INSTALLED, 'utf8') === manifest) return;
  console.log('Installing the libraries to compare with (once) …');
  mkdirSync(FOLDER, { recursive: true });
  writeFileSync(MANIFEST, manifest);
  // Without their peer dependencies, they use the same NestJS as this library.
  const options = ['--legacy-peer-deps', '--ignore-scripts', '--no-audit', '--no-fund', '--loglevel=error'];
  execFileSync('npm', ['install', ...options], { cwd: FOLDER, stdio: ['ignore', 'ignore', 'inherit'] });
  writeFileSync(INSTALLED, manifest);
}

export const requirePeer = (name) => require(name);
