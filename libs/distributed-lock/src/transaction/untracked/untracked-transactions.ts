// Reports or rejects a locked or idempotent call inside a transaction of an ORM that no fence tracks. The decorators,
// `withLock()` and `runOnce()` call it. `AmbientTransactions` has the stricter rule for nestjs-cls and typeorm-transactional.

import {
  LockInsideTransactionError,
  raise,
  type Warning,
  warningOf,
  warningText,
  WarnOnce,
} from '../../core/index.js';
import type { AmbientTransactions } from './ambient-transactions.js';
import { collectUntracked } from './handles.js';
import type { FoundTransaction } from './recognize.js';

type Api = '@Locked' | 'withLock()' | '@Idempotent' | 'runOnce()';

/** A call that has begun inside an untracked transaction. */
export interface UntrackedCall {
  /** The hazard and its fix. */
  explain(): string;
  /** Warns, unless the transaction has ended before the call. */
  readonly onEnd: () => void;
}

/** Bounds memory and log volume, because key templates may come from data. */
const MAX_TEMPLATES = 100;

export class UntrackedTransactions {
  /** The module's `outerTransaction: 'ignore'`. */
  isIgnored = false;
  /** Each returns what an ORM keeps in the async context of the calling code. */
  readonly sources: (() => unknown)[] = [];
  readonly #warnedMethods = new WarnOnce();
  readonly #warnedTemplates = new WarnOnce(MAX_TEMPLATES);
  /** A method with both decorators gets the warning about its record, because that hazard exists in every database. */
  readonly #idempotentMethods = new Set<string>();

  /** @param isInTracked whether the async context shows a transaction that a fence tracks */
  constructor(
    private readonly ambient: AmbientTransactions,
    private readonly isInTracked: () => boolean,
  ) {}

  /**
   * Call it before the call starts. Undefined if neither `args` nor the async context has such a transaction.
   *
   * @param nameOf returns the name of the method, or the template of the key
   * @throws {LockInsideTransactionError} the transaction is proven to be open
   */
  check(api: Api, args: readonly unknown[], nameOf: () => string): UntrackedCall | undefined {
    if (this.isIgnored) return undefined;
    const found = this.#find(args);
    const [first] = found;
    if (!first || this.ambient.isInTransaction) return undefined;
    const name = nameOf();
    const forbidden = found.find((one) => this.#rejects(api, one));
    if (forbidden) this.#reject(api, name, forbidden);
    if (api === '@Idempotent') this.#idempotentMethods.add(name);
    return {
      explain: () => warningText(warningFor(api, name, first)),
      onEnd: () => this.#warnIfOpen(api, name, args, found),
    };
  }

  /**
   * Warns of a transaction that an interceptor or a middleware has put on the request. It never rejects, because
   * nothing proves that the call uses that transaction.
   */
  checkRequest(api: Api, request: object, name: string): void {
    if (this.isIgnored || this.ambient.isInTransaction) return;
    const values = Reflect.ownKeys(request).map(
      (key): unknown => Object.getOwnPropertyDescriptor(request, key)?.value,
    );
    const found = this.#find(values).find(({ mayBeFlush }) => !mayBeFlush);
    if (!found || !this.#warnedMethods.isFirst(name)) return;
    const fix = `The transaction is on the request. Begin and commit it inside ${name} instead.`;
    raise(warningFor(api, name, found, fix));
  }

  #find(args: readonly unknown[]): readonly FoundTransaction[] {
    const found: FoundTransaction[] = [];
    for (const value of args) collectUntracked(value, found);
    for (const current of this.sources) collectUntracked(current(), found);
    if (found.length === 0) return found;
    return found.filter((one) => !(one.hidesRoot && this.isInTracked()));
  }

  #rejects(api: Api, { isProven, abortsOnConflict }: FoundTransaction): boolean {
    if (!isProven) return false;
    if (abortsOnConflict && isLock(api)) return false;
    // An application's own adapter may pass a wrapper as its `tx`. The ORM's object inside is then tracked, but unmarked.
    return !this.isInTracked();
  }

  /** Also logs the first rejection, because an import or a bulk action often catches the error of each item. */
  #reject(api: Api, name: string, transaction: FoundTransaction): never {
    const warning = warningFor(api, name, transaction);
    const message = `[TRANSACTION_UNTRACKED] The work did not start. ${warning.message}`;
    const rejection = { ...warning, message };
    const warned = isDecorator(api) ? this.#warnedMethods : this.#warnedTemplates;
    if (warned.isFirst(`rejected ${api} ${name}`)) raise(rejection);
    throw new LockInsideTransactionError(warningText(rejection));
  }

  #warnIfOpen(api: Api, name: string, args: readonly unknown[], atStart: readonly FoundTransaction[]): void {
    if (api === '@Locked' && this.#idempotentMethods.has(name)) return;
    const [warned, subject] = isDecorator(api)
      ? [this.#warnedMethods, name]
      : [this.#warnedTemplates, `${api} ${name}`];
    const atEnd = warned.isDue(subject) ? this.#find(args) : [];
    const open = atEnd.find((last) => atStart.some((first) => spansCall(first, last)));
    if (open && warned.isFirst(subject)) raise(warningFor(api, name, open));
  }
}

const isLock = (api: Api): boolean => api === '@Locked' || api === 'withLock()';
const isDecorator = (api: Api): boolean => api.startsWith('@');

/** The flushes of other callers come and go, so a flush counts only if the same one is open at both ends of the call. */
function spansCall(atStart: FoundTransaction, atEnd: FoundTransaction): boolean {
  return atStart.root === atEnd.root || (!atStart.mayBeFlush && !atEnd.mayBeFlush);
}

function fixFor(api: Api): string {
  return isDecorator(api)
    ? `Move ${api} to the method that begins the transaction.`
    : `Put ${api} around the whole transaction.`;
}

function warningFor(api: Api, name: string, found: FoundTransaction, fix: string = fixFor(api)): Warning {
  return warningOf('TRANSACTION_UNTRACKED', {
    subject: isDecorator(api) ? `${api} on ${name}` : `${api} for "${name}"`,
    library: found.library,
    hazard: hazardOf(api, found),
    advice: [fix, found.advice].filter(Boolean).join(' '),
    exception: isLock(api)
      ? 'the lock need not last until COMMIT'
      : 'the call writes nothing in that transaction',
  });
}

function hazardOf(api: Api, { abortsOnConflict }: FoundTransaction): string {
  if (!isLock(api))
    return 'The result is stored before COMMIT. After a rollback, a retry gets that result, although the writes are gone.';
  const loss = abortsOnConflict
    ? '. A write conflict stops it only if both write the same document'
    : ', and overwrite this update';
  return `The lock is released before COMMIT. So the next owner can read old data${loss}.`;
}
