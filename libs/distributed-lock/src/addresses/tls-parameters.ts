// Translates the TLS parameters of a store URL into `node:tls` options. The URL parsers, the Redis stores and
// `storesAt()` call it.

import { readFileSync } from 'node:fs';
import type { ConnectionOptions } from 'node:tls';

import { LockConfigInvalidError } from '../core/index.js';

const OFF = /^(?:false|0|no|off|disabled?|none|cert_none)$/i;
const SWITCH = /^(?:use|enable)?(?:ssl|tls)(?:mode|enabled)?$|^secure$/;

/** Spellings of redis-py and libpq, in lower case and without punctuation. */
const FILES: ReadonlyMap<string, 'ca' | 'cert' | 'key'> = new Map([
  ['sslcacerts', 'ca'],
  ['sslrootcert', 'ca'],
  ['sslcertfile', 'cert'],
  ['sslcert', 'cert'],
  ['sslkeyfile', 'key'],
  ['sslkey', 'key'],
]);

/**
 * Removes the TLS parameters from `query` and translates them for `node:tls`. An unknown parameter that starts with `ssl` or `tls` also
 * enables TLS, so a misspelling never causes a plaintext connection. Beside an explicit `ssl=false`, such parameters have no effect.
 *
 * @returns undefined if no parameter enables TLS
 * @throws {LockConfigInvalidError} a certificate file cannot be read
 */
export function takeTlsParameters(query: URLSearchParams): ConnectionOptions | undefined {
  const found: (readonly [name: string, value: string])[] = [];
  for (const [written, value] of [...query]) {
    const name = written.toLowerCase().replace(/[^a-z]/g, '');
    if (!SWITCH.test(name) && !/^(?:ssl|tls)/.test(name)) continue;
    query.delete(written);
    found.push([name, value]);
  }
  const switches = found.filter(([name]) => SWITCH.test(name));
  if (switches.length > 0 && switches.every(([, value]) => OFF.test(value))) return undefined;
  return mergeTls(...found.map(([name, value]) => translate(name, value)));
}

/** TLS is on if any layer enables it. Later layers override earlier ones. */
export function mergeTls(
  ...layers: (ConnectionOptions | boolean | string | undefined)[]
): ConnectionOptions | undefined {
  if (!layers.some((layer) => layer && !(typeof layer === 'string' && OFF.test(layer)))) return undefined;
  const entries = layers.flatMap((layer) =>
    layer && typeof layer === 'object' ? Object.entries(layer) : [],
  );
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
}

function translate(name: string, value: string): ConnectionOptions & { readonly profile?: string } {
  const file = FILES.get(name);
  if (file) return { [file]: readTlsFile(file, value).toString() };
  if (name === 'sslidentity') return { pfx: readTlsFile('identity', value) };
  if (name === 'sslpassword') return { passphrase: value };
  if (name === 'sslcertreqs' && OFF.test(value)) return { rejectUnauthorized: false };
  if (name === 'sslcheckhostname' && OFF.test(value)) return { checkServerIdentity: () => undefined };
  if (name === 'tls' && value.startsWith('RedisCloud')) return { profile: value }; // CAs that ship with ioredis
  return {};
}

function readTlsFile(kind: string, path: string): Buffer {
  try {
    return readFileSync(path);
  } catch (error) {
    // The path stays out of the error: it may be a pasted key.
    const { code } = error as NodeJS.ErrnoException;
    throw new LockConfigInvalidError(`The TLS ${kind} file in the store URL cannot be read (${code}).`);
  }
}
