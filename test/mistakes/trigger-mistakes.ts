export const TRIGGER_MISTAKES = [
  {
    name: 'published keys stay on a pooled connection',
    file: 'orm/session-protocols.ts',
    instead: ', ${KEYS_VARIABLE} = NULL',
    write: '',
    spec: 'test/orm/write-trigger/drivers.matrix.spec.ts',
    test: 'leaves no key on the connection',
    on: 'mariadb',
  },
  {
    name: 'published keys lack a received token after a rollback to a savepoint',
    file: 'orm/inner-calls.ts',
    instead: 'this.#unpublished = [...this.#tokens];',
    write: '',
    spec: 'test/orm/write-trigger/drivers.matrix.spec.ts',
    test: 'generated transactions',
    on: 'postgres',
  },
  {
    name: 'published keys include a lock that has a new owner',
    file: 'orm/adapter-transactions.ts',
    instead: 'pinned.length < pins.length',
    write: 'false',
    spec: 'test/orm/write-trigger/rules.matrix.spec.ts',
    test: 'passed to a new owner',
    on: 'postgres',
  },
];
