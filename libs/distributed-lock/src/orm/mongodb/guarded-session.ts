// The session that the work of a fenced transaction gets. With the driver's own session, two things would write without the
// fence after a rollback: the driver sends a late command outside the transaction, and a Mongoose document drops an ended session.

import { LockConfigInvalidError, OutsideTransactionError } from '../../core/index.js';
import {
  BOOT_TIMEOUT_MS,
  type DriverSession,
  type Fields,
  isMongoose,
  type MongoConnection,
  type MongoServer,
} from '../../stores/mongodb/index.js';
import { hasMethod } from '../adapter.js';
import { TransactionScope } from '../transaction-scope.js';

/** @param beforeCommand called for each command of the work, in the async context of its caller. It may throw */
export function guardedSession(
  session: DriverSession,
  scope: TransactionScope,
  beforeCommand: () => void,
): DriverSession {
  const fail = (error: unknown): never => {
    if (scope.isActive) scope.fail(error);
    throw error;
  };
  const rejectControl = (): never =>
    fail(
      new OutsideTransactionError(
        'The session of a fenced transaction cannot begin, commit or abort. Return to commit, and throw to roll back.',
      ),
    );
  const checkCommand = (): void => {
    try {
      scope.guard(beforeCommand);
    } catch (error) {
      fail(error);
    }
  };
  const overrides = {
    /** The driver reads it whenever it builds a command, with no `await` before it decides whether that is in the transaction. */
    get serverSession() {
      checkCommand();
      return session.serverSession;
    },
    /** The driver reads it before it takes a connection. Behind a load balancer, a rejected `find` would keep that for ever. */
    get isPinned() {
      if (scope.isClosed && session.loadBalanced && !session.isPinned) checkCommand();
      return session.isPinned;
    },
    get hasEnded() {
      return scope.state === 'committed';
    },
    startTransaction: rejectControl,
    commitTransaction: rejectControl,
    abortTransaction: rejectControl,
    withTransaction: <T>(work: (same: DriverSession) => Promise<T>) => work(guarded).catch(fail),
    endSession: () => Promise.resolve(),
    // A late write would change the number with which an unconfirmed commit is repeated.
    incrementTransactionNumber: () => undefined,
    /**
     * The driver calls it after a conflict too. Our abort must then still reach the same router. Behind a load balancer,
     * other commands may also wait for the connection.
     */
    unpin(options?: Fields) {
      if (session.serverSession.isDirty && !session.loadBalanced) session.unpin(options);
    },
  };
  const guarded: DriverSession = new Proxy(session, {
    get: (target, name): unknown => Reflect.get(Object.hasOwn(overrides, name) ? overrides : target, name),
  });
  return guarded;
}

/** @throws {LockConfigInvalidError} this version of the driver sends a command that the guard does not see, or has other sessions */
export async function requireGuardable(server: MongoServer): Promise<void> {
  const own = (await server.db()).client.startSession();
  let isSeen = false;
  const session = guardedSession(own, new TransactionScope(), () => (isSeen = true));
  await server.send({ ping: 1 }, BOOT_TIMEOUT_MS, { session }).finally(() => own.endSession());
  if (!isSeen || !hasMethod(own.transaction, 'transition'))
    throw new LockConfigInvalidError(
      'FencedMongoDatabase cannot guard the sessions of this driver. Use mongodb 6, 7 or 8.',
    );
}

/**
 * Runs `transaction` as Mongoose's own `transaction()` would: it passes the session on if `transactionAsyncLocalStorage` is
 * set, and marks saved documents as modified again after a rollback. The connection itself is not changed.
 */
export function throughMongoose<T>(
  connection: MongoConnection,
  session: DriverSession,
  transaction: () => Promise<T>,
): Promise<T> {
  if (!isMongoose(connection)) return transaction();
  const startSession = { value: () => Promise.resolve(session) };
  return (Object.create(connection, { startSession }) as typeof connection).transaction(transaction);
}
