// Warns when a lock or an idempotent call ends inside a transaction that no fence tracks. `Hold` and `Fences` call it.

/** A library that keeps its transaction in the async context. */
export interface AmbientSource {
  /** The library's own object for one connection, if it has one. */
  readonly host?: object;
  /** The open transaction of the calling code, unless the source knows that a fence tracks it. */
  current(): object | undefined;
  /** @param subject what has ended, such as `Lock "account:7"` */
  warn(subject: string, transaction: object): void;
}

/** The transaction libraries of one application. Each source warns once. */
export class AmbientTransactions {
  readonly hosts: object[] = [];
  /** True if a library passes the transaction of a transactional idempotent call on to the repositories. */
  sharesRecordTransactions = false;
  readonly #sources: AmbientSource[] = [];
  readonly #unreported = new Set<AmbientSource>();
  readonly #tracked = new WeakSet<object>();

  add(source: AmbientSource): void {
    this.#sources.push(source);
    this.#unreported.add(source);
    if (source.host) this.hosts.push(source.host);
  }

  /** Whether the calling code runs in a transaction that no fence tracks. */
  get isInTransaction(): boolean {
    return this.#sources.some((source) => {
      const transaction = source.current();
      return transaction !== undefined && !this.#tracked.has(transaction);
    });
  }

  /** Marks a transaction that retains the locks and records that are used in it. */
  track(transaction: object): void {
    this.#tracked.add(transaction);
  }

  /** Call it in the async context of the code that releases the lock. */
  onRelease(key: string): void {
    if (this.#unreported.size > 0) this.#report(`Lock "${key}"`);
  }

  /** A call that fails leaves no stored response, so only a success is reported. */
  watchRecord<T>(key: string, call: Promise<T>): Promise<T> {
    if (this.#unreported.size === 0) return call;
    return call.then((value) => {
      this.#report(`Idempotent call "${key}"`);
      return value;
    });
  }

  #report(subject: string): void {
    for (const source of this.#unreported) {
      const transaction = source.current();
      if (!transaction || this.#tracked.has(transaction)) continue;
      this.#unreported.delete(source);
      source.warn(subject, transaction);
    }
  }
}
