const GENERATED = {
  spec: 'test/guarantees/transactions/stale-commits/generated.both.spec.ts',
  test: 'commit nothing for a stale owner',
  on: 'postgres',
};
const RULE = { spec: 'test/guarantees/transactions/stale-commits/rule.both.spec.ts', on: 'postgres' };
const COMMIT_FENCES = 'typeorm/guard/fence/commit-fences.ts';

export const STALE_COMMIT_MISTAKES = [
  {
    name: 'stale commit: no fence is pinned before COMMIT',
    file: 'typeorm/guard/guarded-runner.ts',
    instead: "if (control === 'commit') return this.#pinFences(statement);",
    write: '',
    ...GENERATED,
  },
  {
    name: 'stale commit: the check before COMMIT is a plain read',
    file: COMMIT_FENCES,
    instead: "hasWritten ? 'pin' : 'read'",
    write: "'read'",
    ...RULE,
    test: 'keeps the successor waiting',
  },
  {
    name: 'stale commit: a pin outlives the rollback to its savepoint',
    file: 'typeorm/guard/connection/requested-fences.ts',
    instead: 'if (at > since) this.#pinnedAt.delete(id);',
    write: ';',
    ...RULE,
    test: 'after a rollback to a savepoint',
  },
  {
    name: 'stale commit: observing mode does not report it',
    file: COMMIT_FENCES,
    instead: "outcome === 'committed'",
    write: 'false',
    ...RULE,
    test: 'commit in observing mode, and warns',
  },
];
