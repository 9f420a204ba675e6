// Warns if an optional peer dependency is too old. Each feature calls it when it loads its peer.
//
// package.json accepts any version of these packages. npm would enforce a range there even if the application uses the
// package only for itself.

import { existsSync, readFileSync } from 'node:fs';
import Module from 'node:module';
import { join, resolve } from 'node:path';

import { warn, WarnOnce } from '../core/index.js';

/** The oldest supported version of each optional peer. */
export const OLDEST_PEERS = {
  '@nestjs/terminus': '10.0.0',
  '@opentelemetry/api': '1.3.0',
  'better-sqlite3': '7.1.2',
  ioredis: '5.0.0',
  mysql2: '2.2.5',
  pg: '8.0.3',
  'prom-client': '14.0.0',
  typeorm: '0.3.0',
} as const;

const checked = new WarnOnce();

/** It only warns: a bundle may contain another version than the one on disk. */
export function warnOfOldPeer(name: keyof typeof OLDEST_PEERS): void {
  if (!checked.isFirst(name)) return;
  const [installed, oldest] = [installedVersion(name), OLDEST_PEERS[name]];
  if (installed && sortable(installed) < sortable(oldest))
    warn('PACKAGE_UNSUPPORTED', {
      name,
      problem: `(${installed}) is too old for a feature that this application uses`,
      versions: `${oldest} or newer`,
    });
}

function sortable(version: string): string {
  return version.replace(/\d+/g, (digits) => digits.padStart(8, '0'));
}

/** Reads the file, because the `exports` of a package may hide its package.json. Undefined for a fork under an alias. */
function installedVersion(name: string): string | undefined {
  try {
    // webpack would rewrite a named import of createRequire, and warn.
    const load = Module.createRequire(resolve(typeof __filename === 'string' ? __filename : 'package.json'));
    const file = load.resolve
      .paths(name)
      ?.map((folder) => join(folder, name, 'package.json'))
      .find(existsSync);
    if (!file) return undefined;
    const manifest = JSON.parse(readFileSync(file, 'utf8')) as { name?: string; version?: string };
    return manifest.name === name ? manifest.version : undefined;
  } catch {
    return undefined; // An unreadable manifest says nothing about the version.
  }
}
