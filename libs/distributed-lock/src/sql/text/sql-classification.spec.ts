import type { Dialect } from './dialect.js';
import { classify, type Control, MOST_CACHED_TEXTS } from './sql-classification.js';

describe('The effect of SQL', () => {
  it.each<[Dialect, string]>([
    ['postgres', 'SELECT "a"."id" FROM "a" WHERE (("a"."id" IN ($1))) AND ("a"."at" IS NULL) FOR UPDATE'],
    ['postgres', 'SELECT COUNT(DISTINCT("a"."id")), pg_catalog.max(n)::numeric(10, 2) FROM a'],
    ['postgres', 'WITH "x"("n") AS (VALUES (1)) SELECT 1 WHERE EXISTS (SELECT 1 FROM x)'],
    ['postgres', "(SELECT 'post(1)') UNION (SELECT $$; CALL book()$$) -- post()"],
    ['postgres', 'SELECT pg_advisory_xact_lock(hashtext($1))'],
    ['postgres', 'SAVEPOINT a; SET LOCAL lock_timeout = 1; ROLLBACK TO a;'],
    ['mysql', 'SELECT COALESCE(SUM(`n`), 0) FROM `a` USE INDEX (b) LOCK IN SHARE MODE'],
    ['sqlite', 'SELECT own_function(1)'],
  ])('is read on %s for %s', (dialect, sql) => {
    expect(classify(dialect, sql).effect).toBe('read');
  });

  it.each<[Dialect, string]>([
    ['postgres', 'SELECT post($1)'],
    ['postgres', 'SELECT * FROM "post" /* now */ (1)'],
    ['postgres', 'SELECT count(post(id)) FROM a'],
    ['postgres', 'SELECT billing.round(1)'],
    ['postgres', 'SELECT * INTO copy FROM a'],
    ['postgres', 'SELECT 1; CALL book()'],
    ['postgres', 'DO $$ BEGIN PERFORM post(1); END $$'],
    ['postgres', 'EXPLAIN ANALYZE EXECUTE prepared'],
    ['mysql', 'CALL book'],
    ['mysql', 'BEGIN NOT ATOMIC CALL book; END'],
    ['mysql', 'SET @result = post(1)'],
    ['mysql', 'SELECT /*! post(1), */ 1'],
    ['sqlite', 'CREATE TABLE copy AS SELECT * FROM a'],
  ])('is unknown on %s for %s', (dialect, sql) => {
    expect(classify(dialect, sql).effect).toBe('unknown');
  });
});

describe('The transaction control in SQL', () => {
  it.each<[Dialect, string, Control, Control]>([
    ['postgres', 'START TRANSACTION', 'begin', 'begin'],
    ['postgres', 'END', 'commit', 'commit'],
    ['postgres', '/* a /* COMMIT */ b */ ABORT', 'rollback', 'rollback'],
    ['postgres', 'ROLLBACK /* to */ WORK', 'rollback', 'rollback'],
    ['postgres', 'ROLLBACK /* undo */ TO a', null, null],
    ['postgres', "ROLLBACK PREPARED 'a'", null, null],
    ['postgres', 'SELECT /* all */* FROM a; ROLLBACK', 'rollback', 'rollback'],
    ['postgres', "SELECT '; ROLLBACK', $$; COMMIT$$", null, null],
    ['postgres', 'SET search_path = a; BEGIN', 'begin', 'begin'],
    ['postgres', 'BEGIN; DELETE FROM a; COMMIT', null, 'commit'],
    ['postgres', 'CREATE PROCEDURE p() BEGIN ATOMIC SELECT CASE WHEN a THEN 1 END; END', null, null],
    ['postgres', 'CREATE PROCEDURE p() BEGIN ATOMIC SELECT 1; END; ROLLBACK', 'rollback', 'rollback'],
    ['mysql', '# undo\nROLLBACK', 'rollback', 'rollback'],
    ['mysql', '/*!50000 ROLLBACK */', 'rollback', 'rollback'],
    ['mysql', 'SET STATEMENT max_statement_time = 1 FOR COMMIT', 'commit', 'commit'],
    ['mysql', 'START SLAVE', null, null],
    ['mysql', 'BEGIN NOT ATOMIC SELECT 1; END', null, null],
    ['mysql', 'CREATE DEFINER = a@b PROCEDURE p() BEGIN SELECT 1; COMMIT; END', null, null],
    ['mysql', 'CREATE TEMPORARY TABLE event (n int); ROLLBACK', 'rollback', 'rollback'],
    ['sqlite', 'BEGIN IMMEDIATE', 'begin', 'begin'],
    ['sqlite', 'CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT 1; END', null, null],
  ])('on %s, of %j, is %s outside a transaction and %s inside', (dialect, sql, outside, inside) => {
    const classified = classify(dialect, sql);
    expect([classified.control(false), classified.control(true)]).toEqual([outside, inside]);
  });

  it.each<[Dialect, string, string[]]>([
    ['postgres', 'SAVEPOINT A; SAVEPOINT "A"; RELEASE "a b"', ['set a', 'set A', 'release a b']],
    ['postgres', 'ROLLBACK TRANSACTION TO SAVEPOINT savepoint;', ['rollback savepoint']],
    ['mysql', 'ROLLBACK WORK TO `A`', ['rollback a']],
    ['sqlite', "RELEASE SAVEPOINT 'A'", ['release a']],
  ])('on %s, of %j, has the savepoints %j', (dialect, sql, savepoints) => {
    expect(classify(dialect, sql).savepoints.map(({ action, name }) => `${action} ${name}`)).toEqual(
      savepoints,
    );
  });

  it.each<[Dialect, string, string | undefined]>([
    ['postgres', 'BEGIN READ WRITE, ISOLATION LEVEL REPEATABLE READ', 'repeatable read'],
    ['postgres', 'BEGIN; SET LOCAL TRANSACTION ISOLATION LEVEL SERIALIZABLE READ ONLY', 'serializable'],
    ['postgres', "SET transaction_isolation = 'Read Committed'", 'read committed'],
    ['postgres', 'BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT 1; COMMIT', undefined],
    ['postgres', 'SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE', undefined],
    ['mysql', 'SET TRANSACTION ISOLATION LEVEL READ COMMITTED', 'read committed'],
    ['mysql', 'SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED', undefined],
  ])('on %s, of %j, sets the isolation level %s', (dialect, sql, level) => {
    expect(classify(dialect, sql).isolation).toBe(level);
  });

  it.each<[Dialect, string, boolean]>([
    ['postgres', "BEGIN; SHOW a; SET LOCAL a = 'select; x'; RESET a; SAVEPOINT snapshot", false],
    ['postgres', "SET TRANSACTION SNAPSHOT '1'", true],
    ['postgres', 'SAVEPOINT a; SELECT 1', true],
    ['mysql', 'SET @snapshot = 1', false],
    ['mysql', 'SET @total = (SELECT 1 FROM a)', true],
    ['mysql', 'SET @id = book()', true],
    ['mysql', 'SET STATEMENT a = 1 FOR DELETE FROM a', true],
    ['mysql', 'START TRANSACTION WITH CONSISTENT SNAPSHOT', true],
  ])('on %s, of %j, uses data: %s', (dialect, sql, usesData) => {
    expect(classify(dialect, sql).usesData).toBe(usesData);
  });

  it.each<[Dialect, string, boolean]>([
    ['postgres', "PREPARE TRANSACTION 'a'", true],
    ['postgres', 'PREPARE transaction AS SELECT 1', false],
    ['postgres', 'BEGIN; TRUNCATE a', false],
    ['mysql', 'BEGIN', true],
    ['mysql', 'SELECT 1; TRUNCATE `a`', true],
    ['mysql', 'SET @@session.autocommit = 1', true],
    ['mysql', 'SET @autocommit = 1', false],
    ['mysql', 'ANALYZE LOCAL TABLE a', true],
    ['mysql', 'CREATE OR REPLACE TEMPORARY TABLE a (n int)', false],
    ['mysql', 'DROP PREPARE a', false],
  ])('on %s, of %j, ends the transaction: %s', (dialect, sql, ends) => {
    expect(classify(dialect, sql).endsTransaction).toBe(ends);
  });
});

describe('The cache of classified SQL', () => {
  it('scans a repeated text once for each dialect', () => {
    const sql = 'SELECT 1 # ; COMMIT';
    expect(classify('postgres', sql)).toBe(classify('postgres', sql));
    expect([classify('postgres', sql).control(true), classify('mysql', sql).control(true)]).toEqual([
      'commit',
      null,
    ]);
  });

  it('gives the same text different answers inside and outside a transaction', () => {
    const sql = 'COMMIT; BEGIN';
    expect([true, false, true].map((isOpen) => classify('postgres', sql).control(isOpen))).toEqual([
      'commit',
      'begin',
      'commit',
    ]);
  });

  it.each([
    ['COMMIT AND CHAIN', true],
    ['rollback work and /* again */ chain', true],
    ['COMMIT; BEGIN; SELECT 1', true],
    ['COMMIT AND NO CHAIN', false],
    ['COMMIT AND CHAIN; COMMIT', false],
    ['COMMIT; BEGIN; ROLLBACK', false],
    ['BEGIN', false],
  ])('says whether %s leaves a new transaction open', (sql, isOpen) => {
    expect(classify('postgres', sql).restartsTransaction).toBe(isOpen);
  });

  it('keeps a limited number of texts, and no long ones', () => {
    const first = classify('sqlite', 'SELECT 0');
    for (let value = 1; value <= MOST_CACHED_TEXTS; value += 1) classify('sqlite', `SELECT ${value}`);
    expect(classify('sqlite', 'SELECT 0')).not.toBe(first);
    const long = `SELECT '${'x'.repeat(10_000)}'`;
    expect(classify('sqlite', long)).not.toBe(classify('sqlite', long));
  });
});
