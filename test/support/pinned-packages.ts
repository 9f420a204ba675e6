// Installs packages that no lock file has into a cache folder, once.
import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

import { npmCommand } from '../../scripts/clone.mjs';

/**
 * Returns the folder whose `node_modules` has the packages. Their install scripts do not run.
 *
 * @param prepare runs after the installation, before any test sees the folder
 */
export function installPinned(
  name: string,
  dependencies: Readonly<Record<string, string>>,
  prepare?: (folder: string) => void,
): string {
  const manifest = JSON.stringify({ dependencies });
  const digest = createHash('sha256').update(manifest).digest('hex').slice(0, 12);
  const folder = join(import.meta.dirname, `../../node_modules/.cache/${name}-${digest}`);
  if (existsSync(folder)) return folder;
  mkdirSync(dirname(folder), { recursive: true });
  const draft = mkdtempSync(`${folder}-`);
  try {
    writeFileSync(join(draft, 'package.json'), manifest);
    const flags = ['--no-audit', '--ignore-scripts', '--legacy-peer-deps'];
    execFileSync(...npmCommand(['install', '--prefix', draft, ...flags]), { cwd: draft, stdio: 'pipe' });
    prepare?.(draft);
    renameSync(draft, folder);
  } catch (error) {
    if (!existsSync(folder)) throw error; // otherwise another worker was faster
  } finally {
    rmSync(draft, { recursive: true, force: true });
  }
  return folder;
}
