import { execFile } from 'node:child_process';
import { createHash } from 'node:crypto';
import { existsSync, mkdirSync, renameSync, rmSync, statSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { promisify } from 'node:util';

import type { Place } from './private-server.js';

/** Beside what else can be made again at any time. */
const CACHE = join(import.meta.dirname, '../../../node_modules/.cache/server-data');

/**
 * Fills the folder `data` of a new server with its system tables. They take seconds to make and are the same each time: so
 * `make` runs once for each `program` and `settings`, and later servers get a copy.
 */
export async function fillWithFirstData(
  { folder, binaries }: Place,
  { program, settings }: { readonly program: string; readonly settings: unknown },
  make: () => Promise<void>,
): Promise<void> {
  const data = join(folder, 'data');
  const { mtimeMs, size } = statSync(join(binaries.folder, program));
  const recipe = JSON.stringify([binaries.folder, program, mtimeMs, size, settings]);
  const cached = join(CACHE, createHash('sha256').update(recipe).digest('hex').slice(0, 16));
  if (existsSync(cached)) return copy(cached, data);
  await make();
  mkdirSync(dirname(cached), { recursive: true });
  const draft = `${cached}.${basename(folder)}`;
  await copy(data, draft);
  try {
    renameSync(draft, cached); // whole or not at all
  } catch {
    rmSync(draft, { recursive: true }); // another server was faster
  }
}

/** With owners and rights: servers run as users of their own. */
async function copy(from: string, to: string): Promise<void> {
  await promisify(execFile)('cp', ['-a', from, to]);
}
