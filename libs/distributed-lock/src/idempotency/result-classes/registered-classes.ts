// The type of the option `classes`.

/**
 * The classes whose instances can be stored. Each entry's name is written into the records.
 *
 * You may rename a class. If you rename its entry here, older records cannot be read any more.
 *
 * @example
 * class Receipt {
 *   constructor(readonly number: number) {}
 * }
 * const classes: ResultClasses = { Receipt: { type: Receipt } };
 * await idempotency.runOnce('payout:42', { classes }, () => new Receipt(7)); // later callers get a Receipt, too
 */
export type ResultClasses = Readonly<Record<string, ResultClass>>;

/** How instances of one class are stored and revived. */
export interface ResultClass<T = unknown> {
  readonly type: abstract new (...args: never[]) => T;
  /**
   * What to store of an instance. It may contain everything that a result may contain. Default: its own enumerable
   * properties.
   */
  readonly store?: (instance: T) => unknown;
  /**
   * Creates an instance from the stored value. Default: an object of the class with these properties, created without
   * its constructor.
   */
  readonly revive?: (stored: never) => T;
}
