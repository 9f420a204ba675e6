import type { TablePlace } from '../text/dialect.js';
import { requireClosedTables } from './open-tables.js';

const POSTGRES: TablePlace = { dialect: 'postgres' };

function failingWith(code: string) {
  return { query: () => Promise.reject(Object.assign(new Error('The statement failed.'), { code })) };
}

describe('The check for tables that are open to a data API', () => {
  it.each(['mysql', 'sqlite'] as const)('sends no statement to %s', async (dialect) => {
    const query = jest.fn().mockResolvedValue([]);
    await requireClosedTables({ query }, { dialect });
    expect(query).not.toHaveBeenCalled();
  });

  it('passes if the role may not read the catalog', async () => {
    await expect(requireClosedTables(failingWith('42501'), POSTGRES)).resolves.toBeUndefined();
  });

  it('does not pass if the connection is lost', async () => {
    await expect(requireClosedTables(failingWith('ECONNRESET'), POSTGRES)).rejects.toMatchObject({
      code: 'ECONNRESET',
    });
  });
});
