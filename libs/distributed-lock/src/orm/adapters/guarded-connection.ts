// The view of a driver's connection that the work of a fenced transaction gets. It serves `pg`, `mysql2` and `mariadb`,
// with promises, callbacks and streams. It stays guarded after its transaction, when the connection has another user.

import { EventEmitter } from 'node:events';

import { basePrototypeOf, isError } from '../../core/index.js';
import { type AdapterOptions, hasMethod, sqlOf } from '../adapter.js';

type Guard = AdapterOptions['guard'];
type Method = (...args: unknown[]) => unknown;
type Callback = (error: Error | null, ...results: unknown[]) => void;

interface ViewOptions {
  /**
   * Selects statements that bypass the guard. Pass it for an ORM that sends COMMIT through this view. `release()` then
   * works as usual.
   */
  readonly isExempt?: (sql: string | undefined) => boolean;
  /**
   * Runs all methods on the real connection, because private members do not exist on a view. Otherwise they run on the
   * view, where the guard also sees each statement of a method that the application has added.
   */
  readonly bindsMethods?: boolean;
  /** For the view of a prepared statement: its text, and the connection that has prepared it. */
  readonly prepared?: { readonly sql: string | undefined; readonly connection: object };
}

/**
 * Maps each driver method that sends a statement to the SQL that it stands for. Undefined means that the SQL is the
 * method's first argument.
 */
const SENDS: ReadonlyMap<PropertyKey, string | undefined> = new Map([
  ['query', undefined],
  ['execute', undefined],
  ['prepare', undefined],
  ['batch', undefined],
  ['queryStream', undefined],
  ['executeStream', undefined],
  ['importFile', undefined],
  ['beginTransaction', 'BEGIN'],
  ['commit', 'COMMIT'],
  ['rollback', 'ROLLBACK'],
  ['reset', 'ROLLBACK'],
  ['changeUser', 'ROLLBACK'],
]);

/**
 * A view of `connection` whose statements go through `guard`. Its `release()` does nothing: if the connection went back
 * to the pool early, its next user would commit this transaction.
 */
export function guarded<Connection extends object>(
  connection: Connection,
  guard: Guard,
  options: ViewOptions = {},
): Connection {
  let inner: object | undefined;
  const view = new Proxy(connection, {
    get(target, name): unknown {
      if (name === 'release' && !options.isExempt) return () => undefined;
      const member: unknown = Reflect.get(target, name);
      // A connection of `mysql2/promise` wraps the one that can stream.
      if (name === 'connection' && hasMethod(member, 'promise'))
        return (inner ??= guarded(member as object, guard));
      if (typeof member !== 'function') return member;
      if (SENDS.has(name))
        return (...args: unknown[]) => sendGuarded(target, String(name), args, guard, options);
      // `promise()` of `mysql2` wraps its `this`.
      if (name === 'promise' || name === 'constructor') return member;
      const isAdded = isAddedMethod(target, name);
      if (!options.bindsMethods && !isAdded) return member;
      return (...args: unknown[]): unknown => {
        // It may be bound to the real connection, where its statements pass unseen. Nothing proves that it writes.
        if (isAdded) guard(() => undefined, undefined, 'read');
        const result: unknown = member.apply(options.bindsMethods ? target : view, args);
        return result === target ? view : result;
      };
    },
  });
  return view;
}

/** True for a method that the application has added to a connection, such as a promisified `query()`. */
function isAddedMethod(connection: object, name: string | symbol): boolean {
  // The drivers' own additions are private members, classes such as `Promise`, the pool's `release()`, and events.
  if (typeof name !== 'string' || !/^[a-z]/.test(name) || name === 'release') return false;
  const declared = basePrototypeOf(connection, 'query');
  return declared !== connection && !(name in declared || name in EventEmitter.prototype);
}

/** Sends one statement. If the guard rejects it, the caller gets the error in the form that its driver would use. */
function sendGuarded(
  target: object,
  name: string,
  args: unknown[],
  guard: Guard,
  options: ViewOptions,
): unknown {
  const sql = options.prepared?.sql ?? SENDS.get(name) ?? sqlOf(args[0]);
  const sendWith = (given: unknown[]): unknown => (Reflect.get(target, name) as Method).apply(target, given);
  if (options.isExempt?.(sql)) return sendWith(args);
  const present = (result: unknown): unknown =>
    name === 'prepare'
      ? guarded(result as object, guard, { bindsMethods: true, prepared: { sql, connection: target } })
      : result;
  const isQueryObject = hasMethod(args[0], 'submit');
  const callback = args.at(-1);
  if (typeof callback === 'function' && !isQueryObject)
    return sendWithCallback(
      (done) => sendWith([...args.slice(0, -1), done]),
      (send) => guard(send, sql),
      (error, result, ...rest) => (callback as Method)(error, error ? result : present(result), ...rest),
    );
  try {
    const result = guard(() => sendWith(args), sql);
    return name === 'prepare' && hasMethod(result, 'finally')
      ? (result as Promise<unknown>).then(present)
      : result;
  } catch (error) {
    if (isQueryObject) return rejectQueryObject(args[0] as QueryObject, callback, error);
    // These return a stream or an emitter, so nobody would handle a rejected promise.
    if (name.endsWith('Stream') || hasMethod(options.prepared?.connection ?? target, 'promise')) throw error;
    return Promise.reject(isError(error) ? error : new Error(String(error)));
  }
}

/** Gives the guard a promise, so that it sees the statement's end and its error. */
function sendWithCallback(
  send: (done: Callback) => unknown,
  guard: (send: () => Promise<unknown[]>) => Promise<unknown[]>,
  callback: Method,
): unknown {
  let isAdmitted = false;
  let command: unknown;
  const sendAndWait = (): Promise<unknown[]> => {
    let done!: Callback;
    const response = new Promise<unknown[]>((resolve, reject) => {
      done = (error, ...results) => (error ? reject(error) : resolve(results));
    });
    isAdmitted = true;
    command = send(done);
    return response;
  };
  try {
    guard(sendAndWait).then((results) => callback(null, ...results), callback);
  } catch (error) {
    if (isAdmitted) throw error; // the driver's own error, such as for an undefined parameter
    process.nextTick(callback, error);
  }
  // Sequelize uses the command that `mysql2` returns as an emitter.
  return isAdmitted ? command : new EventEmitter();
}

/** A cursor, a stream, a COPY or a `Query` of `pg`. */
interface QueryObject {
  callback?: unknown;
  handleError(error: unknown): void;
}

/** Does what `pg` does with such an object on a broken connection. */
function rejectQueryObject(query: QueryObject, callback: unknown, error: unknown): QueryObject {
  if (typeof callback === 'function') query.callback ??= callback;
  process.nextTick(() => query.handleError(error));
  return query;
}
