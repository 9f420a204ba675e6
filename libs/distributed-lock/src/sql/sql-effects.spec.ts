import type { Dialect } from './dialect.js';
import { mayHideWrite } from './sql-effects.js';

describe('mayHideWrite()', () => {
  it.each<[Dialect, string]>([
    ['postgres', 'SELECT "a"."id" FROM "a" WHERE (("a"."id" IN ($1))) AND ("a"."at" IS NULL) FOR UPDATE'],
    ['postgres', 'SELECT COUNT(DISTINCT("a"."id")), pg_catalog.max(n)::numeric(10, 2) FROM a'],
    ['postgres', 'WITH "x"("n") AS (VALUES (1)) SELECT 1 WHERE EXISTS (SELECT 1 FROM x)'],
    ['postgres', "(SELECT 'post(1)') UNION (SELECT $$; CALL book()$$) -- post()"],
    ['postgres', 'SELECT pg_advisory_xact_lock(hashtext($1))'],
    ['postgres', 'SAVEPOINT a; SET LOCAL lock_timeout = 1; ROLLBACK TO a;'],
    ['mysql', 'SELECT COALESCE(SUM(`n`), 0) FROM `a` USE INDEX (b) LOCK IN SHARE MODE'],
    ['sqlite', 'SELECT own_function(1)'],
  ])('is false on %s for %s', (dialect, sql) => {
    expect(mayHideWrite(dialect, sql)).toBe(false);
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
    ['mysql', 'SET @result = post(1)'],
    ['mysql', 'SELECT /*! post(1), */ 1'],
    ['sqlite', 'CREATE TABLE copy AS SELECT * FROM a'],
  ])('is true on %s for %s', (dialect, sql) => {
    expect(mayHideWrite(dialect, sql)).toBe(true);
  });
});
