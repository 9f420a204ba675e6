// Finds a table that a query reads, for `classify()`. Only warnings use it.

import { isSign, type Token, wordOf } from './sql-scanner.js';

/** The table after the first FROM that has one, as it is spelled there. */
export function firstReadTableOf(tokens: readonly Token[]): string | undefined {
  /** For each open parenthesis, whether it has a SELECT. The FROM in `extract(year FROM due)` names no table. */
  const hasSelect = [false];
  for (const [at, token] of tokens.entries()) {
    if (isSign(token, '(')) hasSelect.push(false);
    else if (isSign(token, ')')) hasSelect.pop();
    else if (wordOf(token) === 'select') hasSelect.splice(-1, 1, true);
    else if (wordOf(token) === 'from' && hasSelect.at(-1) && wordOf(tokens[at - 1]) !== 'distinct') {
      const table = tableAt(tokens, wordOf(tokens[at + 1]) === 'only' ? at + 2 : at + 1);
      if (table) return table;
    }
  }
  return undefined;
}

/** Undefined for a subquery, a function, or MySQL's DUAL. */
function tableAt(tokens: readonly Token[], at: number): string | undefined {
  const [token, next] = [tokens[at], tokens[at + 1]];
  if (token?.kind !== 'word' && token?.kind !== 'name') return undefined;
  if (isSign(next, '(') || wordOf(token) === 'dual') return undefined;
  if (!isSign(next, '.')) return token.text;
  const rest = tableAt(tokens, at + 2);
  return rest && `${token.text}.${rest}`;
}
