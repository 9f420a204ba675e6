import { withPlaceholders } from './dialect.js';

describe('withPlaceholders()', () => {
  const sql = `SELECT 'why?' FROM "who?".t WHERE a = ? AND b = ?`;

  it('numbers the placeholders for PostgreSQL, and leaves quoted question marks alone', () => {
    expect(withPlaceholders('postgres', sql)).toBe(`SELECT 'why?' FROM "who?".t WHERE a = $1 AND b = $2`);
  });

  it.each(['mysql', 'sqlite'] as const)('changes nothing for %s', (dialect) => {
    expect(withPlaceholders(dialect, sql)).toBe(sql);
  });
});
