/* Generates DELETEs of joined tables, and compares the tables that our reader names with those in which the server deletes. */
import * as fc from 'fast-check';
import type { DataSource } from 'typeorm';

import { classify } from '../../../../libs/distributed-lock/test/fence-internals.js';
import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { SEED } from '../../../support/seed.js';

const TABLES = ['account', 'visit', 'ban', 'permission'];

/** Each has the one row of its table. Only some can be a target. */
const REFERENCES: readonly { text: (table: string, alias: string) => string; isTable: boolean }[] = [
  { text: (table, alias) => `${table} ${alias}`, isTable: true },
  { text: (table, alias) => `\`${table}\` AS \`${alias}\``, isTable: true },
  { text: (table, alias) => `(${table} ${alias})`, isTable: true },
  { text: (table, alias) => `${table} = ${alias}`, isTable: true },
  { text: (table, alias) => `${table} ${alias} USE INDEX FOR ORDER BY (PRIMARY)`, isTable: true },
  { text: (table, alias) => `(SELECT * FROM ${table} WHERE id = 1) ${alias}`, isTable: false },
  { text: (table, alias) => `(SELECT * FROM ${table} t0 ORDER BY id LIMIT 1) AS ${alias}`, isTable: false },
  {
    text: (table, alias) => `(SELECT * FROM ${table} WHERE id UNION SELECT * FROM ${table}) ${alias}`,
    isTable: false,
  },
];
const JOINS: readonly ((reference: string, alias: string) => string)[] = [
  (reference) => `, ${reference}`,
  (reference, alias) => ` JOIN ${reference} ON ${alias}.limit = 1`,
  (reference, alias) => ` LEFT JOIN ${reference} ON (${alias}.delete IN (SELECT 1 FROM DUAL WHERE 1))`,
  (reference) => ` STRAIGHT_JOIN ${reference}`,
];

const deletes = fc
  .record({
    tables: fc.shuffledSubarray(TABLES, { minLength: 2 }),
    parts: fc.array(
      fc.record({
        reference: fc.constantFrom(...REFERENCES),
        join: fc.constantFrom(...JOINS),
        isTarget: fc.boolean(),
      }),
      { minLength: TABLES.length, maxLength: TABLES.length },
    ),
    hasUsing: fc.boolean(),
    end: fc.constantFrom('', ' WHERE 1 IN (SELECT 1)'),
  })
  .map(({ tables, parts, hasUsing, end }) => {
    const targets = tables.flatMap((_, i) =>
      parts[i]!.isTarget && parts[i]!.reference.isTable ? `t${i}` : [],
    );
    const joined = tables.map((table, i) => {
      const reference = parts[i]!.reference.text(table, `t${i}`);
      return i === 0 ? reference : parts[i]!.join(reference, `t${i}`);
    });
    const head = hasUsing ? `FROM ${targets.join()} USING` : `${targets.join()} FROM`;
    return targets.length > 0 ? `DELETE ${head} ${joined.join('')}${end}` : '';
  })
  .filter(Boolean);

describeOnDatabases(['mariadb', 'mysql'], 'The reader of writes', (start, _, kind) => {
  let database: TestDatabase;
  let admin: DataSource;
  beforeAll(async () => {
    database = await start();
    admin = await database.connect();
    for (const table of TABLES)
      await admin.query(`CREATE TABLE ${table} (id int PRIMARY KEY, \`limit\` int, \`delete\` int)`);
  });
  afterAll(async () => {
    await admin.destroy();
    await database.stop();
  });

  it('names exactly the tables in which a DELETE of a join deletes', async () => {
    const agrees = fc.asyncProperty(deletes, async (sql) => {
      fc.pre(kind === 'mariadb' || !/ = t\d/.test(sql)); // only MariaDB has this form of an alias
      for (const table of TABLES) await admin.query(`REPLACE INTO ${table} VALUES (1, 1, 1)`);
      await admin.query(sql);
      const emptied: string[] = [];
      for (const table of TABLES)
        if ((await admin.query(`SELECT id FROM ${table}`)).length === 0) emptied.push(table);
      const named = classify('mysql', sql).writes.map(({ table }) => table.join('.'));
      expect(TABLES.filter((table) => named.includes(table))).toEqual(emptied);
    });
    await fc.assert(agrees, { seed: SEED, numRuns: Number(process.env['PROGRAMS'] ?? 200) });
  });
});
