// Lets `prismaAdapter()` close the connection of a transaction on `pg`. Prisma keeps its driver adapter private once it
// has connected, so this works only for a client that connects later. On any other, the closing statement is harmless.

import { closeSocket, type PgConnection } from '../unresponsive-connection.js';

/** An instance of `PrismaPg`, or of another driver's class. */
export interface DriverFactory {
  readonly adapterName?: string;
  connect: (...args: unknown[]) => Promise<Driver>;
}

interface Driver {
  startTransaction: (...args: unknown[]) => Promise<DriverTransaction>;
}

interface DriverTransaction {
  readonly client?: { readonly connection?: PgConnection };
  executeRaw: (query: { readonly sql: string }, ...rest: unknown[]) => Promise<number>;
}

/** Closes the connection of the transaction that executes it. */
export const CLOSING_STATEMENT = "SELECT 'nestjs-distributed-lock closes this connection'";

export function enableClosingStatement(factory: DriverFactory | undefined): void {
  if (factory?.adapterName !== '@prisma/adapter-pg') return;
  const { connect } = factory;
  factory.connect = async (...args) => {
    const driver = await connect.apply(factory, args);
    const { startTransaction } = driver;
    driver.startTransaction = async (...options) => closable(await startTransaction.apply(driver, options));
    return driver;
  };
}

function closable(transaction: DriverTransaction): DriverTransaction {
  const { executeRaw } = transaction;
  transaction.executeRaw = (query, ...rest) => {
    // A plugin may have appended a comment.
    if (query.sql.startsWith(CLOSING_STATEMENT)) closeSocket(transaction.client?.connection);
    return executeRaw.call(transaction, query, ...rest);
  };
  return transaction;
}
