import * as fc from 'fast-check';

import type { Dialect } from './dialect.js';
import { classify } from './sql-classification.js';

// A space separates the tokens of each statement. Quoted tokens have none.
const EVERYWHERE = [
  'BEGIN',
  'COMMIT',
  'ROLLBACK',
  'SAVEPOINT a',
  'SAVEPOINT "Aa"',
  'RELEASE SAVEPOINT a',
  'ROLLBACK TO a',
  'ROLLBACK TO SAVEPOINT a',
  "SELECT * FROM a WHERE n = ';ROLLBACK' AND m = '--'",
  "SELECT count ( * ) , '/*' FROM a",
  'SELECT post ( 1 )',
  'WITH x AS ( SELECT 1 ) SELECT * FROM x',
  'WITH x AS ( SELECT 1 ) DELETE FROM a',
  'INSERT INTO s . a ( n ) VALUES ( 1 )',
  'UPDATE "Aa" SET n = n - 1',
  'DELETE FROM a WHERE n = 1',
  'CREATE TABLE a ( n int )',
  'EXPLAIN SELECT 1',
];
const ON_SERVERS = [
  'START TRANSACTION',
  'SET TRANSACTION ISOLATION LEVEL READ COMMITTED',
  'SET TRANSACTION ISOLATION LEVEL REPEATABLE READ',
  'ROLLBACK WORK TO SAVEPOINT a',
  'SELECT * FROM a FOR UPDATE',
  'SHOW a',
  'CALL book ( )',
  'TRUNCATE TABLE a',
];
const STATEMENTS: Record<Dialect, readonly string[]> = {
  postgres: [
    ...EVERYWHERE,
    ...ON_SERVERS,
    'BEGIN ISOLATION LEVEL SERIALIZABLE',
    'ABORT',
    'END TRANSACTION',
    "PREPARE TRANSACTION 'a'",
    "COMMIT PREPARED 'a'",
    "SET TRANSACTION SNAPSHOT '1'",
    'SET LOCAL lock_timeout = 1',
    'INSERT INTO a VALUES ( 1 ) ON CONFLICT DO NOTHING',
    'CREATE PROCEDURE p ( ) BEGIN ATOMIC SELECT 1 ; END',
  ],
  mysql: [
    ...EVERYWHERE,
    ...ON_SERVERS,
    'START TRANSACTION WITH CONSISTENT SNAPSHOT',
    "XA START 'a'",
    'LOCK TABLES a WRITE',
    'SET SESSION autocommit = 1',
    'SET STATEMENT a = 1 FOR UPDATE a SET n = 1',
    'CREATE TEMPORARY TABLE a ( n int )',
    'INSERT IGNORE `a` VALUES ( 1 ) ON DUPLICATE KEY UPDATE n = 1',
    'BEGIN NOT ATOMIC SELECT 1 ; END',
  ],
  sqlite: [
    ...EVERYWHERE,
    'BEGIN IMMEDIATE TRANSACTION',
    'END',
    'ROLLBACK TRANSACTION TO [a]',
    'PRAGMA foreign_keys',
    'INSERT OR REPLACE INTO a VALUES ( 1 )',
    'CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT 1 ; END',
  ],
};

const MISLEADING = [
  'ROLLBACK TO a',
  'COMMIT',
  'to',
  'select',
  'snapshot',
  'DELETE FROM b',
  'post(',
  ';',
  "'",
  '"',
  '`',
  '\\',
  '$$',
  '--',
  '#',
  '*',
];
const remark = fc.array(fc.constantFrom(...MISLEADING), { maxLength: 3 }).map((parts) => parts.join(' '));

function gapOf(dialect: Dialect) {
  const comments = [remark.map((text) => `/* ${text}*/`), remark.map((text) => `-- ${text}\n`)];
  if (dialect === 'postgres') comments.push(remark.map((text) => `/* /* a */ ${text} */`));
  else comments.push(remark.map((text) => `/* /* ${text} */`));
  if (dialect === 'mysql') comments.push(remark.map((text) => `#${text}\n`));
  const space = fc.constantFrom(' ', '\t', '\n', '\r\n', '\f');
  return fc.array(fc.oneof(space, ...comments), { maxLength: 2 }).map((parts) => parts.join(''));
}

/** Puts a gap around each token, and changes the case of the letters outside quotes. */
function respell(sql: string, gaps: Iterator<string>, cases: Iterator<boolean>): string {
  const recase = (letter: string) => (cases.next().value ? letter.toUpperCase() : letter.toLowerCase());
  let text = '';
  for (const token of sql.split(' ')) {
    const gap = gaps.next().value as string;
    // Two words need a gap, and a comment must not merge with a minus.
    const needsSpace = (gap === '' && /\w$/.test(text) && /^['\w]/.test(token)) || text.endsWith('-');
    text += (needsSpace ? ' ' : '') + gap + (/^\w/.test(token) ? token.replace(/[a-z]/gi, recase) : token);
  }
  return text + (gaps.next().value as string);
}

function answersFor(dialect: Dialect, text: string) {
  const sql = classify(dialect, text);
  return {
    verb: sql.verb,
    control: [sql.control(false), sql.control(true)],
    savepoints: sql.savepoints,
    mayRollBackPartly: sql.mayRollBackPartly,
    isolation: sql.isolation,
    usesData: sql.usesData,
    isQuery: sql.isQuery,
    returnsRows: sql.returnsRows,
    endsTransaction: sql.endsTransaction,
    outlivesSession: sql.outlivesSession,
    writes: sql.writes,
    effect: sql.effect,
  };
}

describe.each(['postgres', 'mysql', 'sqlite'] as const)('The classification on %s', (dialect) => {
  it('is the same with other comments, letter case and white space', async () => {
    const texts = fc
      .array(fc.constantFrom(...STATEMENTS[dialect]), { minLength: 1, maxLength: 3 })
      .map((statements) => statements.join(' ; '));
    await fc.assert(
      fc.property(
        texts,
        fc.iterator(gapOf(dialect), { minLength: Infinity }),
        fc.iterator(fc.boolean(), { minLength: Infinity }),
        (sql, gaps, cases) => {
          const respelled = respell(sql, gaps, cases);
          expect({ respelled, ...answersFor(dialect, respelled) }).toEqual({
            respelled,
            ...answersFor(dialect, sql),
          });
        },
      ),
      { seed: 1, numRuns: 2_000 },
    );
  });
});
