import { rmSync } from 'node:fs';

/** On Windows, the folder may stay: libsql keeps a closed database open, and an open file cannot be deleted. */
export function removeDatabaseFolder(folder: string): void {
  try {
    rmSync(folder, { recursive: true });
  } catch (error) {
    if (process.platform !== 'win32') throw error;
  }
}
