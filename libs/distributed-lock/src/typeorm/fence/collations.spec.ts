import type { Dialect } from '../../sql/index.js';
import { folded } from './collations.js';
import type { ColumnMetadata } from './fenced-entities.js';

describe('the shared spelling of an id, before the catalog has been read', () => {
  it.each<[Dialect, object, string]>([
    ['mysql', { type: 'varchar' }, 'rene '],
    ['mysql', { type: 'varchar', collation: 'utf8mb4_general_ci' }, 'rene'],
    ['mysql', { type: 'varchar', collation: 'utf8mb4_bin' }, 'René'],
    ['mysql', { type: 'varbinary' }, 'René '],
    ['postgres', { type: 'text' }, 'René '],
    ['postgres', { type: 'citext' }, 'rené '],
    ['sqlite', { type: 'text', collation: 'NOCASE' }, 'rené '],
  ])('on %s, with the column %j, is %j', (dialect, column, expected) => {
    expect(folded(dialect, column as ColumnMetadata, 'René ')).toBe(expected);
  });
});
