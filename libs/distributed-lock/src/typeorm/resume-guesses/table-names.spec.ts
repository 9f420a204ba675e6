import { classify } from '../../sql/index.js';
import { tablesNamedIn } from './table-names.js';

describe('tablesNamedIn()', () => {
  it.each([
    ['SELECT "a"."label", "a"."n" FROM "public"."Stock" "a" ORDER BY "a"."n", label', ['stock']],
    ['select 1 from a, b as c, s.d e left join `f g` on true', ['a', 'b', 'd', 'f g']],
    ['select * from (select n from only a) x for update of x', ['a']],
    ['update a set label = 1, stock = 2', ['a']],
    ['insert into a (n) values (1) on conflict (n) do update set n = 2', ['a']],
    ['delete from a using b where true', ['a', 'b']],
    ['select total()', []],
    ["select 'from b' from /* join c */ a -- , d", ['a']],
  ])('finds the tables of %s', (sql, tables) => {
    expect([...tablesNamedIn(classify('mysql', sql))]).toEqual(tables);
  });
});
