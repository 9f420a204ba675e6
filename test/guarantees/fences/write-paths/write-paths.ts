import { unannouncedPaths } from './unannounced.js';
import { rowPaths } from './rows.js';
import { statementPaths } from './statements.js';
import type { WritePath } from './write-path.js';

export type { WritePath } from './write-path.js';

/** Every way in which TypeORM writes, and what becomes of it. docs/fencing/typeorm.md sums it up. */
export const writePaths: readonly WritePath[] = [...rowPaths, ...statementPaths, ...unannouncedPaths];

/** The outcome of a write: it passes, or its error has this code. */
type Outcome = 'passes' | 'FENCED_OUT' | 'UNFENCED_WRITE' | typeof WHILE_NEVER_LOCKED;

const WHILE_NEVER_LOCKED = 'passes while its key was never locked, then UNFENCED_WRITE';

export interface Outcomes {
  readonly withoutToken: Outcome;
  readonly currentToken: Outcome;
  readonly staleToken: Outcome;
  readonly tokenOfAnotherKey: Outcome;
}

export function outcomesOf({ is, inserts, otherKey = 'FENCED_OUT' }: WritePath): Outcomes {
  const rejected = 'UNFENCED_WRITE';
  if (is === 'rejected') {
    return {
      withoutToken: rejected,
      currentToken: rejected,
      staleToken: rejected,
      tokenOfAnotherKey: rejected,
    };
  }
  return {
    withoutToken: inserts ? WHILE_NEVER_LOCKED : rejected,
    currentToken: 'passes',
    staleToken: 'FENCED_OUT',
    tokenOfAnotherKey: otherKey,
  };
}
