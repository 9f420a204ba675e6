// Finds the tables that a statement names, from its text alone. It does not see what a view, a function or a trigger
// reads. `ResumeGuesses` and `LostUpdates` call it.

const NAME = String.raw`(?:"[^"]+"|\x60[^\x60]+\x60|[\p{L}_][\p{L}\p{N}_$]*)`;
const TABLE = String.raw`(?:only\s+)?(?:${NAME}\.)*(?<table>${NAME})`;
/** A keyword that a table follows. `FOR UPDATE` and the `UPDATE` of an upsert are not. */
const AFTER_KEYWORD = new RegExp(
  String.raw`\b(?:from|join|using|into|table|(?<!\b(?:for|do|key)\s+)update)\b[\s(]*(?!select\b)${TABLE}`,
  'giu',
);
/** The next table of `FROM a, b AS c, d`. */
const AFTER_COMMA = new RegExp(String.raw`(?:\s+(?:as\s+)?${NAME})?\s*,\s*${TABLE}`, 'iuy');

/** In lower case, without schema and quotes. */
export function tablesNamedIn(sql: string): ReadonlySet<string> {
  const tables = new Set<string>();
  for (const first of sql.matchAll(AFTER_KEYWORD)) {
    AFTER_COMMA.lastIndex = first.index + first[0].length;
    for (let match: RegExpExecArray | null = first; match; match = AFTER_COMMA.exec(sql))
      tables.add((match.groups?.['table'] ?? '').replace(/["`]/g, '').toLowerCase());
  }
  return tables;
}
