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

export const VERSIONS = {
  redlock: '5.0.0-beta.2',
  'redis-semaphore': '5.8.0',
  murlock: '4.4.0',
  // What they need: the client that we use ourselves, and that of node-redis.
  ioredis,
  redis: '5.12.5',
};

export function installPeers() {
  const manifest = JSON.stringify({ private: true, dependencies: VERSIONS }, null, 2);
  if (existsSync(INSTALLED) && readFileSync(INSTALLED, 'utf8') === manifest) return;
  console.log('Installing the libraries to compare with (once) …');
  mkdirSync(FOLDER, { recursive: true });
  writeFileSync(MANIFEST, manifest);
  const options = ['--ignore-scripts', '--no-audit', '--no-fund', '--loglevel=error'];
  execFileSync('npm', ['install', ...options], { cwd: FOLDER, stdio: ['ignore', 'ignore', 'inherit'] });
  writeFileSync(INSTALLED, manifest);
}

export const requirePeer = (name) => require(name);
