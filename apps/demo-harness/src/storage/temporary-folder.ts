// The folder for the databases and the ledger of one run.
import { spawn } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

const REMOVE_WITH_RETRIES =
  'fs.promises.rm(process.argv[1], { recursive: true, force: true, maxRetries: 10 })';

/** Creates a folder that is removed when this process exits. */
export function temporaryFolder(): string {
  const folder = mkdtempSync(join(tmpdir(), 'demo-billing-'));
  process.on('exit', () => remove(folder));
  return folder;
}

function remove(folder: string): void {
  try {
    rmSync(folder, { recursive: true, force: true });
  } catch {
    // Windows cannot delete an open file, and libsql keeps a closed database open until its statements are garbage-collected.
    spawn(process.execPath, ['-e', REMOVE_WITH_RETRIES, folder], {
      detached: true,
      stdio: 'ignore',
      windowsHide: true,
    });
  }
}
