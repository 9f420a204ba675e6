// Splits SQL into tokens, by the quoting and comment rules of each dialect. `writesOf()` and `mayHideWrite()` read
// them.

import type { Dialect } from './dialect.js';

/** A lexical token of SQL. Comments and white space produce none. */
export interface Token {
  /**
   * `text` is a string literal, `name` a quoted identifier, `word` a keyword or unquoted identifier, and `sign` any
   * other character.
   */
  readonly kind: 'word' | 'name' | 'text' | 'sign';
  /** Without quotes. */
  readonly text: string;
}

/** MySQL has a scanner of its own. */
type ScannedDialect = Exclude<Dialect, 'mysql'>;

const SPACE = /\s+/y;
const WORD = /[\p{L}_][\p{L}\p{N}_$]*/uy;
const DOLLAR_QUOTE = /\$(?:[\p{L}_][\p{L}\p{N}_]*)?\$/uy;
/** A carriage return ends it on PostgreSQL only. */
const LINE_COMMENT: Readonly<Record<ScannedDialect, RegExp>> = {
  postgres: /--[^\r\n]*/y,
  sqlite: /--[^\n]*/y,
};
const NAME_QUOTES: Readonly<Record<ScannedDialect, Readonly<Record<string, string>>>> = {
  postgres: { '"': '"' },
  sqlite: { '"': '"', '`': '`', '[': ']' },
};

/** Tokenizes SQL in one pass. An unclosed quote or comment extends to the end of the text. */
export function* scan(dialect: ScannedDialect, sql: string): Generator<Token> {
  let at = 0;
  const through = (end: number): string => {
    const start = at;
    at = end;
    return sql.slice(start, end);
  };
  while (at < sql.length) {
    const sign = sql[at] as string;
    const nameQuote = NAME_QUOTES[dialect][sign];
    const word = matchAt(WORD, sql, at);
    const dollar = dialect === 'postgres' && sign === '$' ? matchAt(DOLLAR_QUOTE, sql, at) : '';
    if (/\s/.test(sign)) through(at + matchAt(SPACE, sql, at).length);
    else if (sql.startsWith('--', at)) through(at + matchAt(LINE_COMMENT[dialect], sql, at).length);
    else if (sql.startsWith('/*', at)) through(endOfComment(sql, at, dialect === 'postgres'));
    else if (sign === "'") yield { kind: 'text', text: unquoted(through(endOfQuoted(sql, at, "'")), "'") };
    else if (nameQuote)
      yield { kind: 'name', text: unquoted(through(endOfQuoted(sql, at, nameQuote)), nameQuote) };
    else if (dialect === 'postgres' && /^e$/i.test(word) && sql[at + 1] === "'")
      yield { kind: 'text', text: unquoted(through(endOfEscaped(sql, at + 1, "'")).slice(1), "'") };
    else if (dialect === 'postgres' && /^u$/i.test(word) && sql.startsWith('&"', at + 1)) through(at + 2);
    else if (word) yield { kind: 'word', text: through(at + word.length) };
    else if (dollar) {
      const body = through(after(sql, dollar, at + dollar.length));
      yield { kind: 'text', text: body.slice(dollar.length).replace(dollar, '') };
    } else yield { kind: 'sign', text: through(at + 1) };
  }
}

/** PostgreSQL nests comments, SQLite does not. */
function endOfComment(sql: string, start: number, nests: boolean): number {
  let end = after(sql, '*/', start + 2);
  if (!nests) return end;
  for (
    let inner = sql.indexOf('/*', start + 2);
    inner >= 0 && inner < end;
    inner = sql.indexOf('/*', inner)
  ) {
    inner = endOfComment(sql, inner, true);
    end = after(sql, '*/', inner);
  }
  return end;
}

/** The quotes inside which a backslash escapes the next character. The sql_mode of each session decides. */
interface Backslashes {
  readonly escapes: readonly string[];
}

const USUAL: Backslashes = { escapes: ["'", '"'] };
/**
 * With ANSI_QUOTES, double quotes enclose an identifier. With NO_BACKSLASH_ESCAPES, a backslash is an ordinary
 * character.
 */
const UNDER_OTHER_MODES: readonly Backslashes[] = [{ escapes: ["'"] }, { escapes: [] }];

/** Names may begin with a digit, so numbers are words as well. */
const MYSQL_WORD = /[\p{L}\p{N}_$\u0080-\uffff]+/uy;
/** Two dashes begin a comment only if a space follows: `5--1` is 6. */
const MYSQL_LINE_COMMENT = /#|--(?=[\s\p{Cc}]|$)/uy;
/** The start of an executable comment, whose content MySQL or MariaDB runs as SQL. */
const CODE_COMMENT = /\/\*M?!\d*/y;

/**
 * The tokens of `sql` under each possible sql_mode, since that of the session is unknown here. They differ only if it
 * has backslashes.
 */
export function mysqlReadings(sql: string): readonly (readonly Token[])[] {
  const modes = sql.includes('\\') ? [USUAL, ...UNDER_OTHER_MODES] : [USUAL];
  return modes.map((mode) => [...scanMysql(sql, mode)]);
}

function* scanMysql(sql: string, { escapes }: Backslashes): Generator<Token> {
  let at = 0;
  let inCodeComment = false;
  const through = (end: number): string => {
    const start = at;
    at = end;
    return sql.slice(start, end);
  };
  while (at < sql.length) {
    const sign = sql[at] as string;
    const skipped = matchAt(SPACE, sql, at);
    const code = matchAt(CODE_COMMENT, sql, at);
    const word = matchAt(MYSQL_WORD, sql, at);
    if (skipped) through(at + skipped.length);
    else if (code) {
      inCodeComment = true;
      through(at + code.length);
    } else if (inCodeComment && sql.startsWith('*/', at)) {
      inCodeComment = false;
      through(at + 2);
    } else if (sql.startsWith('/*', at)) through(after(sql, '*/', at + 2));
    else if (matchAt(MYSQL_LINE_COMMENT, sql, at)) through(after(sql, '\n', at));
    else if (sign === '`') yield { kind: 'name', text: unquoted(through(endOfQuoted(sql, at, sign)), sign) };
    else if (sign === "'" || sign === '"') {
      const end = (escapes.includes(sign) ? endOfEscaped : endOfQuoted)(sql, at, sign);
      // Under ANSI_QUOTES, double quotes enclose an identifier. Where the syntax requires one, they can mean nothing
      // else.
      yield { kind: sign === '"' ? 'name' : 'text', text: unquoted(through(end), sign) };
    } else if (word) yield { kind: 'word', text: through(at + word.length) };
    else yield { kind: 'sign', text: through(at + 1) };
  }
}

/** The match of the sticky `pattern` at this position, or an empty string. */
function matchAt(pattern: RegExp, sql: string, at: number): string {
  pattern.lastIndex = at;
  return pattern.exec(sql)?.[0] ?? '';
}

/** The position after the next `end`, or the length of the text if there is none. */
function after(sql: string, end: string, from: number): number {
  const found = sql.indexOf(end, from);
  return found < 0 ? sql.length : found + end.length;
}

/** The position after the closing quote. A doubled quote is an escaped one. */
function endOfQuoted(sql: string, start: number, quote: string): number {
  let end = after(sql, quote, start + 1);
  while (sql[end] === quote) end = after(sql, quote, end + 1);
  return end;
}

/** Like {@link endOfQuoted}, but a backslash escapes the next character. */
function endOfEscaped(sql: string, start: number, quote: string): number {
  for (let at = start + 1; at < sql.length; at += 1) {
    if (sql[at] === '\\') at += 1;
    else if (sql[at] === quote && sql[at + 1] === quote) at += 1;
    else if (sql[at] === quote) return at + 1;
  }
  return sql.length;
}

function unquoted(quoted: string, quote: string): string {
  return quoted.slice(1, quoted.endsWith(quote) ? -1 : undefined).replaceAll(quote + quote, quote);
}
