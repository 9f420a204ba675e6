import { fork, type ChildProcess } from 'node:child_process';
import type { Writable } from 'node:stream';

import { JOB_ENVIRONMENT } from '../application/app-options.js';
import { SETTINGS_VARIABLE, WAKE_FD } from './child-side.js';

const children = new Set<ChildProcess>();

/** Whatever ends this process, no child of it stays behind: neither running nor frozen. */
process.on('exit', () => {
  for (const child of children) child.kill('SIGKILL');
});

/** Starts another program of the demo. `settings` reach it as JSON. */
export function startChild(program: URL, settings: object, args: readonly string[] = []): ChildProcess {
  const child = fork(program, args, {
    env: { ...process.env, ...JOB_ENVIRONMENT, [SETTINGS_VARIABLE]: JSON.stringify(settings) },
    stdio: ['ignore', 'ignore', 'inherit', 'ipc', 'pipe'],
    execArgv: [], // a debugger of this process is not one of the child
  });
  children.add(child);
  child.once('exit', () => children.delete(child));
  child.on('error', () => undefined); // a message that met a dead child; its exit says so as well
  child.stdio[WAKE_FD]?.on('error', () => undefined); // the same for a wake-up
  return child;
}

/** Ends the child's current `freezeUntilWoken()`, or else its next one. So call it once for each pause. */
export function wake(child: ChildProcess): void {
  (child.stdio[WAKE_FD] as Writable).write('.');
}

export function isRunning(child: ChildProcess): boolean {
  return child.exitCode === null && child.signalCode === null;
}

/** Resolves when the child is gone. */
export function exited(child: ChildProcess): Promise<void> {
  return new Promise((resolve) => {
    if (isRunning(child)) child.once('exit', () => resolve());
    else resolve();
  });
}
