import { rmSync } from 'node:fs';

/**
 * Removes a temporary folder with SQLite files. libsql keeps a closed database open until its statements are garbage-collected,
 * and Windows cannot delete an open file. There, `npm test` removes what is left when it ends.
 */
export function removeDatabaseFolder(folder: string): void {
  try {
    rmSync(folder, { recursive: true });
  } catch (error) {
    if (process.platform !== 'win32') throw error;
  }
}
