// Reads the stored definition of a view, to find the column beneath one of its columns. token-storage.ts calls it. Only
// the outermost SELECT counts: a subquery has columns and tables of its own, possibly with the same names.

import { classify, isSign, type Token, wordOf } from '../../sql/index.js';

/** The depth of the outermost SELECT's entries in `({QUERY … :targetList ({TARGETENTRY … :resno 1 …} …) …})`. */
const ENTRY_DEPTH = 2;
const ORIGIN = /^TARGETENTRY .* :resno (\d+) .* :resorigtbl (\d+) :resorigcol (\d+) /s;

/**
 * @param tree `pg_rewrite.ev_action`. Only this parse tree maps single columns
 * @param position of the column in the view
 * @returns undefined if the column is an expression, or the tree has an unknown form
 */
export function postgresOriginOf(
  tree: string,
  position: number,
): { readonly tableOid: number; readonly position: number } | undefined {
  let depth = 0;
  /** The fields of the current node, without the nodes inside it. */
  let fields = '';
  // A backslash escapes a brace or a space in a name.
  for (const [part] of tree.matchAll(/\\.|[{}]|[^\\{}]+/gs)) {
    if (part === '{') depth += 1;
    else if (part !== '}') fields += depth === ENTRY_DEPTH && !part.startsWith('\\') ? part : '';
    else if (depth-- === ENTRY_DEPTH) {
      const [, own, tableOid, beneath] = (ORIGIN.exec(fields) ?? []).map(Number);
      if (own === position) return tableOid && beneath ? { tableOid, position: beneath } : undefined;
      fields = '';
    }
  }
  return undefined;
}

/**
 * @param definition as MySQL and MariaDB store it: select `t`.`fence` AS `token`, … from `database`.`table` `t`
 * @returns undefined if the column is an expression, or the user may not see the definition
 */
export function mysqlSourceOf(
  definition: string,
  name: string,
): { readonly schema: string; readonly table: string; readonly column: string } | undefined {
  const tokens = withoutSubqueries(classify('mysql', definition).tokens);
  const pathsAfter = (isBefore: (token: Token) => boolean): Path[] =>
    tokens.flatMap((token, at) => (isBefore(token) ? pathAt(tokens, at + 1) : []));
  const item = pathsAfter((token) => wordOf(token) === 'select' || isSign(token, ',')).find(
    ({ end }) => wordOf(tokens[end]) === 'as' && tokens[end + 1]?.text.toLowerCase() === name.toLowerCase(),
  );
  const [qualifier, column] = item?.names.slice(-2) ?? [];
  const sources = pathsAfter((token) => ['from', 'join', 'straight_join'].includes(wordOf(token))).filter(
    ({ names, end }) => (tokens[end]?.kind === 'name' ? tokens[end].text : names[1]) === qualifier,
  );
  const [schema, table] = sources.length === 1 ? (sources[0] as Path).names : [];
  return schema && table && column ? { schema, table, column } : undefined;
}

interface Path {
  readonly names: readonly string[];
  /** The position of the token after it. */
  readonly end: number;
}

/** Reads `a`.`b`, after the parentheses that open a join. */
function pathAt(tokens: readonly Token[], start: number): Path {
  let at = start;
  while (isSign(tokens[at], '(')) at += 1;
  const names: string[] = [];
  do names.push(tokens[at++]?.text ?? '');
  while (isSign(tokens[at++], '.'));
  return { names, end: at - 1 };
}

/** Leaves the parentheses of each subquery empty. */
function withoutSubqueries(tokens: readonly Token[]): readonly Token[] {
  let depth = 0;
  return tokens.filter((token, at) => {
    if (depth === 0) {
      if (isSign(token, '(') && ['select', 'with'].includes(wordOf(tokens[at + 1]))) depth = 1;
      return true;
    }
    if (isSign(token, '(')) depth += 1;
    else if (isSign(token, ')')) depth -= 1;
    return depth === 0;
  });
}
