// Decorators and store factories warn while modules load, before an application has a logger. If one is about to boot,
// this keeps those warnings off stderr, where they would break a JSON log. module.ts calls it.

import { deferEarlyWarnings } from '../../core/index.js';

/** A program may register the module, and never boot. Its warnings are printed after this time, or when it ends. */
const MAX_DELAY_MS = 10_000;

let isApplicationExpected = false;
const waiting: (() => void)[] = [];

export function expectApplication(): void {
  isApplicationExpected = true;
}

/** It must run when the package is loaded. */
export function deferWarningsUntilBoot(): void {
  deferEarlyWarnings((print) => {
    if (mayObserveProcessWarnings()) print();
    else if (waiting.push(print) === 1) queueMicrotask(afterLoading);
  });
}

/** True if more than Node's own printer listens for process warnings. A test may spy on `process.emitWarning`. */
export function mayObserveProcessWarnings(): boolean {
  const [first, another] = process.listeners('warning');
  return (
    process.env['NODE_ENV'] === 'test' ||
    another !== undefined ||
    (first !== undefined && first.name !== 'onWarning')
  );
}

/** Modules load synchronously, so `forRoot()` has been called by now. */
function afterLoading(): void {
  if (!isApplicationExpected) return releaseEarlyWarnings();
  setTimeout(releaseEarlyWarnings, MAX_DELAY_MS).unref();
  process.once('beforeExit', releaseEarlyWarnings);
}

/** Prints the waiting warnings that no logger has printed. */
export function releaseEarlyWarnings(): void {
  process.off('beforeExit', releaseEarlyWarnings);
  for (const print of waiting.splice(0)) print();
}
