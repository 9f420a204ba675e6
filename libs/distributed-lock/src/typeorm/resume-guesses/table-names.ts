// Finds the tables that a statement names, from its tokens alone. It does not see what a view, a function or a trigger
// reads. `ResumeGuesses` and `LostUpdates` call it.

import { type ClassifiedSql, isSign, type Token, wordOf } from '../../sql/index.js';

const BEFORE_TABLE = new Set(['from', 'join', 'using', 'into', 'table', 'update']);
/** No table follows `FOR UPDATE`, or the `UPDATE` of an upsert. */
const BEFORE_OTHER_UPDATE = new Set(['for', 'do', 'key']);

/** In lower case, without schema and quotes. */
export function tablesNamedIn({ tokens }: ClassifiedSql): ReadonlySet<string> {
  const tables = new Set<string>();
  const visited = new Set<number>();
  for (const [at, token] of tokens.entries()) {
    const word = wordOf(token);
    if (!BEFORE_TABLE.has(word)) continue;
    if (word === 'update' && BEFORE_OTHER_UPDATE.has(wordOf(tokens[at - 1]))) continue;
    for (const table of listAt(tokens, at + 1, visited)) tables.add(table);
  }
  return tables;
}

/** The tables of `a, s.b AS c, d`. It stops at a position that an earlier list has `visited`. */
function* listAt(tokens: readonly Token[], start: number, visited: Set<number>): Generator<string> {
  let at = start;
  while (isSign(tokens[at], '(')) at += 1;
  if (wordOf(tokens[at]) === 'select') return;
  do {
    if (visited.has(at)) return;
    visited.add(at);
    if (wordOf(tokens[at]) === 'only') at += 1;
    while (isSign(tokens[at + 1], '.')) at += 2;
    const table = tokens[at++];
    if (!isName(table)) return;
    yield table.text.toLowerCase();
    if (wordOf(tokens[at]) === 'as') at += 1;
    if (isName(tokens[at])) at += 1;
  } while (isSign(tokens[at++], ','));
}

function isName(token: Token | undefined): token is Token {
  return token?.kind === 'word' || token?.kind === 'name';
}
