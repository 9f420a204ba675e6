// The shape of an entry of the warning catalogue.

/** The values that a call site passes for the text of its warning. */
export type Values<Name extends string> = Readonly<Record<Name, string | number>>;

/** A fixed text, or a function that inserts the values of the call site. */
export type WarningText = string | ((values: never) => string);

export interface WarningEntry {
  readonly message: WarningText;
  readonly fix: WarningText;
  /** The log level. Default `warn`. */
  readonly level?: 'warn' | 'error';
  /**
   * Set only for warnings that a release up to 0.4 emitted as Node process warnings. Programs may listen for them, so
   * they are still emitted with this type and code, unless that would only repeat a line of the log.
   */
  readonly process?: ProcessWarning;
}

export interface ProcessWarning {
  readonly type: string;
  readonly code?: string;
}

export type WarningEntries = Readonly<Record<string, WarningEntry>>;

export const AS_INVALID_CONFIG: ProcessWarning = { type: 'LockOptions', code: 'LOCK_CONFIG_INVALID' };
export const AS_UNFENCED_WRITE: ProcessWarning = { type: 'UnfencedWrite', code: 'UNFENCED_WRITE' };
