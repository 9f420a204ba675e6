import { GuardExpressions, type WriteToken } from './guard-expression.js';

const writeToken: WriteToken = {
  key: 'invoice:1',
  qualifiedKey: 'invoice:1',
  token: 7,
  ownerId: 'me',
  lease: null,
};

describe('a guard in a statement that is being built', () => {
  const insert = (guards: GuardExpressions, parameters: Record<string, unknown>, value = '1') =>
    guards.buildGuarded(
      () => `INSERT INTO bill VALUES (${value}, ${guards.forInsert(writeToken)})`,
      parameters,
    );

  it('rejects everything until the statement is finished', () => {
    const guards = new GuardExpressions('mysql', 'lock_fence');
    let early = '';
    const sql = guards.buildGuarded(
      () => `INSERT INTO invoice VALUES (1, ${(early = guards.forInsert(writeToken))})`,
      {},
    );
    expect(early).toMatch(/^\/\*[^* ]*\*\/NULL\/\*[^* ]*\*\/$/);
    expect(sql).not.toContain('NULL');
    expect(guards.markIn(sql)).toBe('held');
  });

  it.each(['postgres', 'mysql', 'sqlite'] as const)('adds its values to the parameters, on %s', (dialect) => {
    const parameters = { status: 'READY' };
    insert(new GuardExpressions(dialect, 'lock_fence'), parameters);
    expect(Object.values(parameters).map(String)).toEqual(['READY', '7', 'me', 'invoice:1']);
  });

  it('uses literals where the server takes no more parameters, or a question mark is ambiguous', () => {
    const ids = Array.from({ length: 65_533 }, () => 0);
    expect(insert(new GuardExpressions('postgres', 'lock_fence'), { ids })).toContain('THEN 7 END');
    expect(insert(new GuardExpressions('mysql', 'lock_fence'), {}, "'why?'")).toContain('THEN 7 END');
  });
});

describe.each(['postgres', 'mysql', 'sqlite'] as const)('new rows that share a guard, on %s', (dialect) => {
  const guards = new GuardExpressions(dialect, 'lock_fence');
  const other = {
    ...writeToken,
    key: 'invoice:2',
    qualifiedKey: 'invoice:2',
    token: 8,
    beside: [writeToken],
  };
  const ownGuards = {
    'invoice:1': () => guards.forInsert(writeToken),
    'invoice:2': () => guards.forInsert(other),
    unlocked: () => guards.forFreeInsert(['unlocked']),
    generated: () => guards.forGeneratedKey(),
  };
  type Key = keyof typeof ownGuards;
  const keys = Object.keys(ownGuards) as Key[];
  const listsOf = (length: number): Key[][] =>
    length === 0 ? [[]] : listsOf(length - 1).flatMap((list) => keys.map((key) => [...list, key]));

  function build(rows: Key[], valueOf: (key: Key) => string | number) {
    const parameters = {};
    const sql = guards.buildGuarded(() => `VALUES (${rows.map(valueOf).join('), (')})`, parameters);
    return { sql, parameters };
  }

  it('give the same statement as a guard for each, in every order of up to four rows', () => {
    for (const rows of [1, 2, 3, 4].flatMap(listsOf))
      expect(build(rows, (key) => guards.shareInsertGuard(key) ?? ownGuards[key]())).toEqual(
        build(rows, (key) => ownGuards[key]()),
      );
  });

  it('must be in the same statement', () => {
    const shared: (number | undefined)[] = [];
    const share = () => String(shared.push(guards.shareInsertGuard(writeToken.key)));
    guards.buildGuarded(() => guards.forInsert(writeToken) + share() + guards.buildGuarded(share, {}), {});
    guards.buildGuarded(share, {});
    share();
    expect(shared).toEqual([7, undefined, undefined, undefined]);
  });
});
