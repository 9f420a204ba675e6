const QUERY_TIMEOUTS = { spec: 'test/orm/unsent-rollback.matrix.spec.ts', on: 'postgres' };

export const OUTCOME_MISTAKES = [
  {
    name: 'a transactional call ignores the lock around it',
    file: 'transaction/model/pins.ts',
    instead: 'return { pins: leases, last };',
    write: 'return { pins: leases };',
    spec: 'test/guarantees/transactions/rules/rules.matrix.spec.ts',
    test: 'TypeORM.* a transactional call commits nothing',
    on: 'postgres',
  },
  {
    name: 'false outcome: transaction() resolves after the rollback at release',
    file: 'typeorm/guard/writes/entity-managers.ts',
    instead: 'transaction?.isRolledBackAtRelease',
    write: 'false',
    spec: 'test/guarantees/transactions/requested-commits.spec.ts',
    test: 'with an open savepoint',
    on: 'postgres',
  },
  {
    name: 'false outcome: a transaction goes on after its savepoint command has timed out',
    file: 'transaction/model/transaction.ts',
    instead: 'statement.savepoints.length > 0',
    write: 'false',
    ...QUERY_TIMEOUTS,
    test: 'Knex rejects a payment',
  },
  {
    name: 'false outcome: an unresponsive connection returns to its pool',
    file: 'orm/adapter-transactions.ts',
    instead:
      'await closeOrDeferRelease({ session: ownSession, close: connection.close, terminate }, releaseCaller);',
    write: ';',
    ...QUERY_TIMEOUTS,
    test: 'cannot be closed leaves no write',
  },
  {
    name: 'the opening statement reads the fence row without locking it',
    file: 'sql/fence/fence-rows.ts',
    instead: 'FROM ${row} FOR SHARE',
    write: 'FROM ${row}',
    ...QUERY_TIMEOUTS,
    test: 'Knex leaves no permission',
  },
];
