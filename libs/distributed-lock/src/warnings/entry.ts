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
}

export type WarningEntries = Readonly<Record<string, WarningEntry>>;
