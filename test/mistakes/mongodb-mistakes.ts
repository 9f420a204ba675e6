const steps = (test: string) => ({ spec: 'test/stores/mongodb/steps.matrix.spec.ts', on: 'mongodb', test });
const besideSql = (test: string) => ({
  spec: 'test/stores/mongodb/beside-sql.matrix.spec.ts',
  on: 'mongodb,postgres',
  test,
});
const plugin = (test: string) => ({
  spec: 'test/stores/mongodb/plugin/fenced-by.matrix.spec.ts',
  on: 'mongodb',
  test,
});

export const MONGODB_MISTAKES = [
  {
    name: 'MongoDB pins the fence of any owner',
    file: 'stores/mongodb/fence-documents.ts',
    instead: ', token, ...(ownerId && { ownerId }) }',
    write: '}',
    ...steps('taken the lock before'),
  },
  {
    name: 'MongoDB pins the fence with an update that changes nothing',
    file: 'stores/mongodb/fence-documents.ts',
    instead: '$inc: { pins: 1 }',
    write: '$set: { token }',
    ...steps('taken the lock during'),
  },
  {
    name: 'MongoDB inserts the marker outside its transaction',
    file: 'stores/mongodb/commit-marker-documents.ts',
    instead: '(command, TIMEOUT_MS, { session })',
    write: '(command, TIMEOUT_MS)',
    ...steps('taken the lock during'),
  },
  {
    name: 'MongoDB runs a transaction whose marker exists',
    file: 'orm/mongodb/mongo-commit-markers.ts',
    instead: 'if (committed)',
    write: 'if (false)',
    ...steps('a generated program'),
  },
  {
    name: 'MongoDB takes an unconfirmed commit for a rollback',
    file: 'orm/mongodb/mongo-transaction.ts',
    instead: 'this.mayHaveCommitted = true;',
    write: '',
    ...steps('an unconfirmed commit'),
  },
  {
    name: 'MongoDB takes the rollback of a replay for that of the first run',
    file: 'orm/mongodb/mongo-commit-markers.ts',
    instead: 'hasRun && ',
    write: '',
    ...steps('commit of a replay'),
  },
  {
    name: 'MongoDB lets the marker of an unfinished call expire',
    file: 'stores/mongodb/commit-marker-documents.ts',
    instead: 'await this.#setExpiry(ids, null)',
    write: '',
    ...steps('keeps the marker'),
  },
  {
    name: 'MongoDB becomes the default beside SQL',
    file: 'idempotency/steps/commit-markers.ts',
    instead: 'hasOnlyAuxiliary || !one.isAuxiliary',
    write: 'true',
    ...besideSql('runs on SQL'),
  },
  {
    name: 'MongoDB commits before the journal says so',
    file: 'idempotency/journal/call-journal.ts',
    instead: ", 'usesAuxiliary'",
    write: '',
    ...besideSql('has used MongoDB while it is silent'),
  },
  {
    name: 'the Mongoose plugin trusts a filter if one of its values is locked',
    file: 'orm/mongodb/document-keys.ts',
    instead: '?.every((value)',
    write: '?.some((value)',
    ...plugin('rejects an update of a list'),
  },
  {
    name: 'the Mongoose plugin reads only the first document of an updateMany()',
    file: 'orm/mongodb/collection-guard.ts',
    instead: '!isMany && ',
    write: '',
    ...plugin('rejects a soft delete beyond'),
  },
];
