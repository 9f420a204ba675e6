// Every guess about which transaction a call belongs to. Released programs rely on these guesses, so they are the
// default. With `resume: 'explicit'`, the guard creates no `ResumeGuesses`, and nothing in this folder runs. Add no
// further guess. See ADR 28.

export type { ObservedStatement } from './guard-port.js';
export { ResumeGuesses } from './resume-guesses.js';
export type { RowChange } from './row-changes.js';
