// Says what an error of the MongoDB driver proves.

import { ResponseTimeoutError } from '../../core/index.js';

export const MONGO_CODES = {
  unauthorized: 13,
  authenticationFailed: 18,
  timeLimit: 50,
  writeConflict: 112,
  noSuchTransaction: 251,
} as const;

/** The server's codes for an election, a shutdown or an unreachable member. */
const FAILOVER_CODES: readonly unknown[] = [
  6, 7, 64, 89, 91, 189, 262, 9001, 10107, 11600, 11602, 13435, 13436,
];
const CONNECTION_ERROR = /Network|PoolCleared|ServerSelection|WaitQueueTimeout/;
/** What a router says to an abort, and to a commit, if it has no list of the transaction's shards. */
const UNKNOWN_TO_ROUTER = /cannot continue txnId|Recovering the transaction's outcome/;

interface DriverError {
  readonly name?: string;
  readonly message?: string;
  readonly code?: unknown;
  readonly cause?: unknown;
  readonly errorLabels?: readonly string[];
}

const fieldsOf = (error: unknown): DriverError => Object(error) as DriverError;

export function mongoCodeOf(error: unknown): unknown {
  return fieldsOf(error).code;
}

/** A driver that supports `timeoutMS` replaces the server's error with its own. */
export function isTimeout(error: unknown): boolean {
  const { name, code } = fieldsOf(error);
  return (
    error instanceof ResponseTimeoutError ||
    code === MONGO_CODES.timeLimit ||
    name === 'MongoOperationTimeoutError'
  );
}

/** True if the server has responded that the command has reached its `maxTimeMS`. */
export function isServerTimeout(error: unknown): boolean {
  return [error, fieldsOf(error).cause].some((one) => mongoCodeOf(one) === MONGO_CODES.timeLimit);
}

/** True if the command may succeed when it is sent again. It may also have been executed, or still be on its way. */
export function isTransient(error: unknown): boolean {
  const { name = '', code } = fieldsOf(error);
  return (
    isTimeout(error) ||
    FAILOVER_CODES.includes(code) ||
    CONNECTION_ERROR.test(name) ||
    hasTransientLabel(error)
  );
}

/** The server adds the label only if a majority agrees that there is no such transaction. */
export function provesRollback(error: unknown): boolean {
  return mongoCodeOf(error) === MONGO_CODES.noSuchTransaction && hasTransientLabel(error);
}

/** True if a router has passed a commit or abort on to the transaction's shards, and they had rolled it back. */
export function isDeniedByShards(error: unknown): boolean {
  const { code, message = '' } = fieldsOf(error);
  return code === MONGO_CODES.noSuchTransaction && !UNKNOWN_TO_ROUTER.test(message);
}

function hasTransientLabel(error: unknown): boolean {
  return fieldsOf(error).errorLabels?.includes('TransientTransactionError') ?? false;
}
