// Locates the files that the harness reads, from its sources and from its compiled code alike.
import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';

/** @param path from the root of the repository */
export function repositoryFile(path: string): string {
  return join(dirname(createRequire(import.meta.url).resolve('nestjs-distributed-lock/package.json')), path);
}
