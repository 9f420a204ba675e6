import { readSync } from 'node:fs';

/** The file descriptor of the pipe on which the parent wakes a child. */
export const WAKE_FD = 4;

/** Where {@link startChild} puts what the child is to know. Not in the arguments: every user of the machine can read those. */
export const SETTINGS_VARIABLE = 'DEMO_BILLING_SETTINGS';

/** For an unhandled error: sysexits.h calls it "internal software error". */
const EXIT_UNHANDLED = 70;

let wokenAtMs = -Infinity;

/** What the parent wants this process to know. */
export function ownSettings<Settings>(): Settings {
  const text = process.env[SETTINGS_VARIABLE];
  if (text === undefined) throw new Error('This program is started by the demo; run npm run demo.');
  return JSON.parse(text) as Settings;
}

/** Resolves once the message has left this process: what is done afterwards, the parent expects. */
export function sendToParent(message: object): Promise<void> {
  return new Promise((resolve, reject) => {
    if (!process.send) return reject(new Error('There is no parent process to notify.'));
    process.send(message, undefined, {}, (error) => (error ? reject(error) : resolve()));
  });
}

/**
 * Blocks this process until the parent wakes it, so no timer, promise or message runs. Unlike SIGSTOP, a blocking read also
 * works on Windows.
 */
export function freezeUntilWoken(): void {
  const isParentGone = readSync(WAKE_FD, Buffer.alloc(1)) === 0;
  if (isParentGone) process.exit(0);
  wokenAtMs = performance.now();
}

export function wasFrozenWithin(spanMs: number): boolean {
  return performance.now() - wokenAtMs < spanMs;
}

/**
 * Makes this process live and die with its parent: Ctrl-C at the terminal is the parent's affair, and nothing goes on
 * without it. An unhandled error is reported to the parent, and then ends the process.
 */
export function exitWithParent(reportUnhandled: (error: unknown) => Promise<void>): void {
  process.on('SIGINT', () => undefined);
  process.on('disconnect', () => process.exit(0));
  const fail = (error: unknown): void => {
    void reportUnhandled(error).finally(() => process.exit(EXIT_UNHANDLED));
  };
  process.on('uncaughtException', fail);
  process.on('unhandledRejection', fail);
}
