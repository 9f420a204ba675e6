// Runs the transactions of `prismaAdapter()` with the PostgreSQL client of Prisma 8.

import { driverCode } from '../../sql/index.js';
import { type AdapterOptions, hasMethod, sqlOf, type TransactionAdapter, wrongClient } from '../adapter.js';
import { isPgPool } from './driver-connections.js';
import { closeWithSession } from './prisma-8-cursors.js';
import { type PrismaConnection, PrismaPool } from './prisma-8-pool.js';
import { LEVELS } from './prisma-levels.js';

export interface Prisma8Client<Tx> {
  readonly orm: object;
  transaction(work: (tx: Tx) => Promise<void>, options?: object): Promise<unknown>;
}

/** The response to COMMIT, as the driver gave it. Prisma wraps its error, and a middleware may throw another one. */
interface CommitResponse {
  isConfirmed: boolean;
  errorCode: string;
}

const SETUP = 'Write postgres({ contract, pg: pool }), and pass the same pool: prismaAdapter(prisma, pool)';

export function isPrisma8<Tx>(client: unknown): client is Prisma8Client<Tx> {
  return (
    hasMethod(client, 'transaction') && hasMethod(client, 'runtime') && !hasMethod(client, '$transaction')
  );
}

export function prisma8Adapter<Tx>(
  prisma: Prisma8Client<Tx>,
  pgPool: object | undefined,
): TransactionAdapter<Tx> {
  if (!pgPool || !isPgPool(pgPool))
    throw wrongClient(
      'prismaAdapter',
      `a Pool of pg for Prisma 8, which it supports only on PostgreSQL. ${SETUP}`,
    );
  const pool = PrismaPool.of(pgPool);
  const serverCodes = new WeakMap<object, string>();
  return {
    serverCode: (error) => serverCodes.get(error as object) ?? '',
    liftsTimeout: true,
    async transaction(options, work): Promise<void> {
      const commit: CommitResponse = { isConfirmed: false, errorCode: '' };
      const run = (tx: Tx, connection: PrismaConnection | undefined): Promise<void> => {
        if (!connection)
          throw wrongClient(
            'prismaAdapter',
            `the pool of this Prisma client, but was given another one. ${SETUP}`,
          );
        options.watch?.(connection.client);
        guardStatements(connection, options, commit);
        return pool.bypasses.during(options, () => work(tx, connection.query));
      };
      const settings = { timeout: null, isolationLevel: options.isolation && LEVELS[options.isolation] };
      try {
        await pool.watchingBegin((begun) => prisma.transaction((tx) => run(tx, begun()), settings));
      } catch (error) {
        if (commit.isConfirmed && options.afterCommit) {
          // A middleware has failed after the commit, which must not look like a rollback.
          options.afterCommit(() => {
            throw error;
          });
          return;
        }
        serverCodes.set(Object(error) as object, commit.errorCode);
        throw error;
      }
    },
  };
}

function guardStatements(
  connection: PrismaConnection,
  { guard }: AdapterOptions,
  commit: CommitResponse,
): void {
  connection.interceptor = (send, statement) => {
    if (statement === 'COMMIT') return noteResponse(send(), commit);
    if (statement === 'ROLLBACK') return send();
    return guard(() => {
      closeWithSession(statement, connection.client);
      return send();
    }, sqlOf(statement));
  };
}

async function noteResponse(response: Promise<unknown>, commit: CommitResponse): Promise<unknown> {
  try {
    const result = await response;
    commit.isConfirmed = true;
    return result;
  } catch (error) {
    commit.errorCode = driverCode(error);
    throw error;
  }
}
