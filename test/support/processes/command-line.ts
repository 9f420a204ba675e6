import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';

import { run } from '../../../libs/distributed-lock/src/operations/cli/run.js';
import { REPOSITORY } from '../../architecture/repository-files.js';

/** Runs TypeScript in a child process. */
export const RUNNER = join(REPOSITORY, 'test/support/processes/run-typescript.mjs');
const PROGRAM = join(REPOSITORY, 'libs/distributed-lock/src/operations/cli/main.ts');

/** What the command has printed, and how it has ended. */
interface Ending {
  readonly code: number;
  readonly said: string;
  readonly complained: string;
}

/** Runs `npx nestjs-distributed-lock …` in this process, which is much quicker than a new one. `store` is its `LOCK_STORE`. */
export async function runCommand(args: readonly string[], store?: string): Promise<Ending> {
  if (store === undefined) delete process.env['LOCK_STORE'];
  else process.env['LOCK_STORE'] = store;
  let [said, complained] = ['', ''];
  const code = await run(args, {
    stdout: { write: (text) => (said += text) },
    stderr: { write: (text) => (complained += text) },
  });
  return { code, said, complained };
}

/** The same in a process of its own, which has to end by itself. */
export async function runProgram(args: readonly string[], store?: string): Promise<Ending> {
  const env = { ...process.env, LOCK_STORE: store };
  const child = spawn(process.execPath, [RUNNER, PROGRAM, ...args], {
    env,
    stdio: ['ignore', 'pipe', 'pipe'],
  });
  const [said, complained] = [textOf(child.stdout), textOf(child.stderr)];
  const [code] = (await once(child, 'close')) as [number];
  return { code, said: said(), complained: complained() };
}

export function textOf(stream: NodeJS.ReadableStream): () => string {
  let text = '';
  stream.on('data', (chunk: Buffer) => (text += chunk.toString()));
  return () => text;
}

/** Runs the first command that `text` suggests, with its words as a shell splits and expands them, and without `LOCK_STORE`. */
export function runSuggested(text: string, ...more: string[]): Promise<Ending> {
  const words = /npx nestjs-distributed-lock (.*)/.exec(text)![1]!;
  const output = execFileSync('sh', ['-c', `printf '%s\\0' ${words}`], {
    env: process.env,
    encoding: 'utf8',
  });
  return runCommand([...output.split('\0').slice(0, -1), ...more]);
}
