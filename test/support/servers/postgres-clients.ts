import { execFileSync } from 'node:child_process';
import { realpathSync } from 'node:fs';
import { dirname, join } from 'node:path';

import { launch, locate } from './binaries.mjs';

/** Runs a client program of the installed PostgreSQL server. */
export function runClient(program: string, args: string[], input?: Buffer): Buffer {
  const binaries = locate('postgres')!;
  const folder = dirname(realpathSync(join(binaries.folder, 'postgres')));
  const { file, before, environment } = launch({ ...binaries, folder }, program);
  return execFileSync(file, [...before, ...args], { input, env: { ...process.env, ...environment } });
}
