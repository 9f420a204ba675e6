// Reading blocks the event loop, and so delays renewals. Each text here repeats a piece, and later repeats may cost no
// more steps than earlier ones. Names with hundreds of dots, and SQL that is quoted inside quoted SQL, are not generated.

import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { tokenizer, tokTypes } from 'acorn';
import { transformSync } from 'esbuild';
import * as fc from 'fast-check';

import { SEED } from '../../../support/seed.js';
import { patternSteps } from './pattern-steps.js';
import { countingSteps, SOURCES } from './step-counter.js';

type Shape = readonly [start: string, repeated: string, end: string];

const RUNS = { seed: SEED, numRuns: Number(process.env['PROGRAMS'] ?? 100) };
/** Quotes pair up across repeats, so the number has many divisors. */
const REPEATS = 12;

function isLinear(
  stepsOf: (text: string) => number,
  [start, repeated, end]: Shape,
  repeats = REPEATS,
): boolean {
  const at = (times: number) => stepsOf(start + repeated.repeat(times * repeats) + end);
  const [short, medium, long] = [at(1), at(2), at(3)];
  return long - medium <= medium - short + repeats;
}

function shapesOf(pieces: readonly string[]): fc.Arbitrary<Shape> {
  const text = (minLength: number) =>
    fc.string({ unit: fc.constantFrom(...pieces), minLength, maxLength: 3 });
  return fc.tuple(text(0), text(1), text(0));
}

const SQL =
  `SELECT|WITH|INSERT INTO|INSERT|REPLACE|UPDATE|DELETE FROM|DELETE|MERGE INTO|TRUNCATE|COPY|LOAD|IGNORE|FROM|JOIN
  |USING|ONLY|TABLE|SET|SET STATEMENT|WHERE|AND|OR|ON|FOR|KEY|AS|TO|CONFLICT|DUPLICATE|BEGIN|BEGIN ATOMIC|END|COMMIT|ROLLBACK
  |SAVEPOINT|START TRANSACTION|CREATE|FUNCTION|DO|PREPARE|EXECUTE IMMEDIATE|'DELETE FROM a'|a|a,|s.a|id =|:id|$1|?|@a|,|;|(|)
  |'|"|\`|$$|\\|/*|/*!|*/|--|#|`
    .split('|')
    .map((piece) => `${piece.trim()} `);

const LONG_STATEMENTS: Shape[] = [
  ['DELETE FROM a WHERE ', 'id = 1 OR ', 'id = 2'],
  ['INSERT INTO a VALUES ', "(1, 'x\\'y'), ", '(2, 3) ON DUPLICATE KEY UPDATE n = 1'],
  ['INSERT INTO a VALUES ', "(INSERT('x', 1, 1, 'y')), ", "('z')"],
  ['WITH ', 'x AS (INSERT INTO a VALUES (1)), ', 'y AS (SELECT 1) SELECT 1'],
  ['', '(SELECT 1 FROM a FOR UPDATE) UNION ', '(SELECT 1)'],
  ['SELECT 1 FROM a WHERE ', 'a.copy = 1 AND a.load = 1 AND ', 'TRUE'],
  ['SELECT 1 FROM a WHERE ', '(a.update = 1 AND a.delete = 1) OR ', 'TRUE'],
  ['SELECT ', 'a.truncate, ', '1'],
  ['SELECT ', 'a.from b, ', '1'],
  ['BEGIN; ', 'UPDATE a SET n = 1; ', 'COMMIT'],
  ['DO $$ BEGIN ', "EXECUTE 'DELETE FROM a'; ", 'END $$'],
  ['CREATE FUNCTION f() BEGIN ATOMIC ', 'DELETE FROM a; ', 'END'],
];

describe('the work to classify SQL', () => {
  const stepsOf = countingSteps(`
    import { ClassifiedSql } from './sql/text/sql-classification.js';

    export function read(dialect, text) {
      const sql = new ClassifiedSql(dialect, text);
      const getters = Object.getOwnPropertyNames(ClassifiedSql.prototype);
      return [getters.map((name) => sql[name]), sql.control(true)];
    }`);

  describe.each(['postgres', 'mysql', 'sqlite'])('on %s', (dialect) => {
    const holds = (shape: Shape) => isLinear((text) => stepsOf(dialect, text), shape);

    it('grows linearly with long lists', () => {
      expect(LONG_STATEMENTS.filter((shape) => !holds(shape))).toEqual([]);
    });

    it('grows linearly with generated text', async () => {
      await fc.assert(
        fc.property(shapesOf(SQL), (shape) => void expect(holds(shape)).toBe(true)),
        RUNS,
      );
    });
  });
});

it.each([
  'sql/begin-timeout.ts',
  'sql/text/dialect.ts',
  'sql/fence/statement-cancellation.ts',
  'typeorm/guard/hooks/row-identity.ts',
  'typeorm/guard/resume/outer-transactions.ts',
  'typeorm/guard/writes/builder-guards.ts',
  'typeorm/guard/writes/write-access.ts',
])('the work of the patterns in %s grows linearly with the SQL', async (file) => {
  const { code } = transformSync(readFileSync(join(SOURCES, file), 'utf8'), { loader: 'ts' });
  const patterns = [...tokenizer(code, { ecmaVersion: 'latest' })]
    .filter(({ type }) => type === tokTypes.regexp)
    .map((token) => (token as unknown as { value: { value: RegExp } }).value.value);
  const padded = ['BEGIN', 'START TRANSACTION', 'WHERE id', 'WHERE id ='].map((start): Shape => [
    start,
    ' ',
    '!',
  ]);
  const openComments: Shape = ['INSERT INTO a VALUES ', "('image/*'), ", "('')"];
  const examples = [...LONG_STATEMENTS, ...padded, openComments].map((shape): [Shape] => [shape]);
  const check = (shape: Shape) => {
    const holds = (one: RegExp) => isLinear((text) => patternSteps(one, text, 0, one.global), shape);
    expect(patterns.filter((pattern) => !holds(pattern))).toEqual([]);
  };
  expect(patterns).not.toEqual([]);
  await fc.assert(fc.property(shapesOf(SQL), check), { ...RUNS, examples });
});

it('the work to parse, render and match a key template grows linearly with its text', async () => {
  const stepsOf = countingSteps(`
    import { matchKey, parseKeyTemplate, renderKey } from './core/keys/key-template.js';

    export function read(text) {
      matchKey(parseKeyTemplate('a:<b>:<c>-a'), 'a:' + text);
      try {
        const template = parseKeyTemplate(text);
        const key = renderKey(template, () => 'a');
        return [matchKey(template, key), matchKey(template, key + '!')];
      } catch (error) {
        if (error.code !== 'LOCK_CONFIG_INVALID') throw error;
      }
    }`);
  const shapes = shapesOf(['<a>:', '<a.b>', '<0>', '.a', '%20', 'e\u0301', ...'<>:-a1{}$ ']);
  // Shorter text is not searched for UUIDs.
  await fc.assert(
    fc.property(shapes, (shape) => void expect(isLinear(stepsOf, shape, 36)).toBe(true)),
    { ...RUNS, examples: [[['<a>', '1', '']]] },
  );
});

it.each([
  ['nested loops', 'for (const a of text) for (const b of text);'],
  ['a search in a callback', "[...text].map(() => text.includes('!'))"],
  ['a growing copy', '[...text].reduce((all, one) => [...all, one], [])'],
  ['backtracking', '/a+$/.test(text)'],
])('the count of steps shows the quadratic work of %s', (_, code) => {
  expect(isLinear(countingSteps(`export function read(text) { ${code} }`), ['', 'a', 'b'])).toBe(false);
});
