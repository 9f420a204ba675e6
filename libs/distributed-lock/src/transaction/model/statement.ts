// What the transaction model knows of a statement. `classify()` in sql/ reads it from SQL text.

/** `unknown`: it may write, as a function can. */
export type Effect = 'read' | 'write' | 'unknown';

export interface SavepointCommand {
  readonly action: 'set' | 'release' | 'rollback';
  /** As the database compares it. */
  readonly name: string;
}

export interface Statement {
  readonly savepoints: readonly SavepointCommand[];
  /** True if it may have rolled back to a savepoint although it has failed. */
  readonly mayRollBackPartly: boolean;
}
