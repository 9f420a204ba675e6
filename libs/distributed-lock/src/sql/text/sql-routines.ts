// Finds out whether a statement calls a function, which can change data without showing a write in its text.
// `classify()` uses it.

import { isSign, type Token, wordOf } from './sql-scanner.js';

/** Keywords that may stand before a parenthesis. */
const KEYWORDS = `
  select distinct from join straight_join lateral on using where and or xor not in exists any all some between like ilike is as by having
  case when then else union intersect except limit offset values row array over filter group materialized index explain zone to for div mod`;

/** Types with a modifier, as in `::numeric(10, 2)`. */
const TYPES =
  'numeric decimal varchar char character varying binary bit timestamp timestamptz time datetime interval';

/** Built-in functions that write no row, or whose effect no rollback undoes. A name that is missing here only counts as a possible write. */
const FUNCTIONS = `
  count sum avg min max bool_and bool_or every array_agg string_agg group_concat row_number rank dense_rank lag lead first_value last_value
  coalesce nullif greatest least if ifnull isnull cast convert abs round floor ceil ceiling trunc sign power sqrt random rand
  lower upper length char_length concat concat_ws substr substring trim ltrim rtrim btrim left right lpad rpad replace position strpos
  split_part regexp_replace format md5 encode decode hex unhex hashtext hashtextextended match against
  now clock_timestamp statement_timestamp transaction_timestamp current_timestamp utc_timestamp unix_timestamp from_unixtime curdate
  date year month day extract age date_part date_trunc date_add date_sub date_format datediff timestampdiff to_char to_date to_timestamp
  unnest generate_series cardinality array_length array_to_string to_tsvector to_tsquery plainto_tsquery ts_rank
  to_json to_jsonb row_to_json json_agg jsonb_agg json_build_object jsonb_build_object json_build_array jsonb_build_array
  json_array_elements jsonb_array_elements jsonb_array_length json_object json_array json_arrayagg json_extract json_unquote json_value
  json_contains st_asgeojson st_astext astext gen_random_uuid uuid nextval currval lastval last_insert_id found_rows
  version database current_database current_schema current_setting set_config connection_id pg_backend_pid txid_current pg_sleep sleep
  pg_advisory_xact_lock pg_advisory_xact_lock_shared pg_try_advisory_xact_lock pg_try_advisory_xact_lock_shared get_lock release_lock`;

const HARMLESS_BEFORE_PARENTHESIS = wordsOf(`${KEYWORDS} ${TYPES} ${FUNCTIONS}`);
/** After these, `name(…)` declares columns or names a type. */
const DECLARES = wordsOf('as with recursive');

export function callsRoutine(tokens: readonly Token[]): boolean {
  return tokens.some((token, at) => {
    if (!isSign(tokens[at + 1], '(') || token.kind === 'sign' || token.kind === 'text') return false;
    if (DECLARES.has(wordOf(tokens[at - 1]))) return false;
    const isInOtherSchema = isSign(tokens[at - 1], '.') && wordOf(tokens[at - 2]) !== 'pg_catalog';
    return isInOtherSchema || !HARMLESS_BEFORE_PARENTHESIS.has(wordOf(token));
  });
}

function wordsOf(list: string): ReadonlySet<string> {
  return new Set(list.trim().split(/\s+/));
}
