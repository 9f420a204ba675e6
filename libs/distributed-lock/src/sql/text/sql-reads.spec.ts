import { classify } from './sql-classification.js';

it.each([
  ['postgres', 'SELECT "a"."id" FROM "public"."Loan" "a"', 'public.Loan'],
  ['mysql', 'select * from `loan` for update', 'loan'],
  ['postgres', 'SELECT 1 FROM (SELECT 1) dummy WHERE EXISTS (SELECT 1 FROM ONLY loan)', 'loan'],
  ['postgres', 'SELECT extract(year FROM due), a IS DISTINCT FROM b FROM loan', 'loan'],
  ['postgres', "/* FROM a */ SELECT 'FROM b' FROM loan", 'loan'],
  ['postgres', 'WITH open AS (SELECT * FROM loan) SELECT * FROM open', 'loan'],
  ['postgres', "SELECT nextval('ids') FROM generate_series(1, 3)", undefined],
  ['mysql', 'SELECT 1 FROM DUAL', undefined],
  ['postgres', 'DELETE FROM loan', undefined],
  ['postgres', 'INSERT INTO archive SELECT * FROM loan', undefined],
] as const)('finds the first table that a query reads, on %s: %s', (dialect, sql, table) => {
  expect(classify(dialect, sql).firstReadTable).toBe(table);
});
