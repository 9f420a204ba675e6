// Splits SQL into tokens, by the quoting and comment rules of each dialect. `classify()` reads them.

import type { Dialect } from './dialect.js';

/** A lexical token of SQL. Comments and white space produce none. */
export interface Token {
  /**
   * `text` is a string literal, `name` a quoted identifier, `word` a keyword or unquoted identifier, and `sign` any
   * other character. Outside MySQL, a run of digits or a placeholder such as `$12` is one sign.
   */
  readonly kind: 'word' | 'name' | 'text' | 'sign';
  /** Without quotes. */
  readonly text: string;
}

/** MySQL has a scanner of its own. */
type ScannedDialect = Exclude<Dialect, 'mysql'>;

/** The most common punctuation characters. They mean the same in every dialect. */
const PUNCTUATION: ReadonlyMap<string, Token> = new Map(
  ['(', ')', ',', '.', '='].map((text) => [text, { kind: 'sign', text }]),
);
/** A number or a placeholder is one token, because a bulk insert consists of little else. */
const DIGITS = /\$?\d+/y;
const COMMENT_MARK = /\/\*|\*\//g;
const WORD = /[\p{L}_][\p{L}\p{N}_$]*/uy;
const DOLLAR_QUOTE = /\$(?:[\p{L}_][\p{L}\p{N}_]*)?\$/uy;
/** A carriage return ends it on PostgreSQL only. */
const LINE_COMMENT: Readonly<Record<ScannedDialect, RegExp>> = {
  postgres: /--[^\r\n]*/y,
  sqlite: /--[^\n]*/y,
};
const NAME_QUOTES: Readonly<Record<ScannedDialect, ReadonlyMap<string, string>>> = {
  postgres: new Map([['"', '"']]),
  sqlite: new Map(Object.entries({ '"': '"', '`': '`', '[': ']' })),
};

/** Tokenizes SQL in one pass, on MySQL under the default sql_mode. An unclosed quote or comment extends to the end of the text. */
export function scan(dialect: Dialect, sql: string): Generator<Token> {
  return dialect === 'mysql' ? scanMysql(sql, USUAL) : scanStandard(dialect, sql);
}

/**
 * The tokens of `sql` under each possible sql_mode, since that of a MySQL session is unknown here. They differ only if
 * it has backslashes. The default comes first.
 */
export function readingsOf(dialect: Dialect, sql: string): readonly (readonly Token[])[] {
  const otherModes = dialect === 'mysql' && sql.includes('\\') ? UNDER_OTHER_MODES : [];
  return [[...scan(dialect, sql)], ...otherModes.map((mode) => [...scanMysql(sql, mode)])];
}

/** The word in lower case. Empty for a quoted token or a sign. */
export function wordOf(token: Token | undefined): string {
  return token?.kind === 'word' ? token.text.toLowerCase() : '';
}

export function isSign(token: Token | undefined, sign: string): boolean {
  return token?.kind === 'sign' && token.text === sign;
}

function* scanStandard(dialect: ScannedDialect, sql: string): Generator<Token> {
  let at = 0;
  const through = (end: number): string => {
    const start = at;
    at = end;
    return sql.slice(start, end);
  };
  const isPostgres = dialect === 'postgres';
  const nameQuotes = NAME_QUOTES[dialect];
  while (at < sql.length) {
    const sign = sql[at] as string;
    const next = sql[at + 1];
    if (sign <= ' ') at += 1;
    else if (PUNCTUATION.has(sign)) yield PUNCTUATION.get(through(at + 1)) as Token;
    else if (sign <= '9' && endOf(DIGITS, sql, at) > at)
      yield { kind: 'sign', text: through(DIGITS.lastIndex) };
    else if (sign === '-' && next === '-') at = endOf(LINE_COMMENT[dialect], sql, at);
    else if (sign === '/' && next === '*') at = isPostgres ? endOfNested(sql, at) : after(sql, '*/', at + 2);
    else if (sign === "'") yield { kind: 'text', text: unquoted(through(endOfQuoted(sql, at, "'")), "'") };
    else if (nameQuotes.has(sign)) {
      const quote = nameQuotes.get(sign) as string;
      yield { kind: 'name', text: unquoted(through(endOfQuoted(sql, at, quote)), quote) };
    } else if (isPostgres && next === "'" && 'eE'.includes(sign))
      yield { kind: 'text', text: unquoted(through(endOfEscaped(sql, at + 1, "'")).slice(1), "'") };
    else if (isPostgres && next === '&' && sql[at + 2] === '"' && 'uU'.includes(sign)) at += 2;
    else if (isPostgres && sign === '$' && endOf(DOLLAR_QUOTE, sql, at) > at) {
      const quote = through(endOf(DOLLAR_QUOTE, sql, at));
      yield { kind: 'text', text: through(after(sql, quote, at)).replace(quote, '') };
    } else {
      const end = endOf(WORD, sql, at);
      if (end > at) yield { kind: 'word', text: through(end) };
      else if (/\s/.test(sign)) at += 1;
      else yield { kind: 'sign', text: through(at + 1) };
    }
  }
}

/** PostgreSQL nests comments. */
function endOfNested(sql: string, start: number): number {
  let depth = 0;
  COMMENT_MARK.lastIndex = start;
  for (let mark = COMMENT_MARK.exec(sql); mark; mark = COMMENT_MARK.exec(sql)) {
    depth += mark[0] === '/*' ? 1 : -1;
    if (depth === 0) return COMMENT_MARK.lastIndex;
  }
  return sql.length;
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
    if (sign <= ' ' || (sign > '~' && /\s/.test(sign))) at += 1;
    else if (PUNCTUATION.has(sign)) yield PUNCTUATION.get(through(at + 1)) as Token;
    else if (sign === '/' && sql[at + 1] === '*') {
      const end = endOf(CODE_COMMENT, sql, at);
      inCodeComment ||= end > at;
      at = end > at ? end : after(sql, '*/', at + 2);
    } else if (inCodeComment && sql.startsWith('*/', at)) {
      inCodeComment = false;
      at += 2;
    } else if ('#-'.includes(sign) && endOf(MYSQL_LINE_COMMENT, sql, at) > at) at = after(sql, '\n', at);
    else if (sign === '`') yield { kind: 'name', text: unquoted(through(endOfQuoted(sql, at, sign)), sign) };
    else if (sign === "'" || sign === '"') {
      const end = (escapes.includes(sign) ? endOfEscaped : endOfQuoted)(sql, at, sign);
      // Under ANSI_QUOTES, double quotes enclose an identifier. Where the syntax requires one, they can mean nothing
      // else.
      yield { kind: sign === '"' ? 'name' : 'text', text: unquoted(through(end), sign) };
    } else {
      const end = endOf(MYSQL_WORD, sql, at);
      yield end > at ? { kind: 'word', text: through(end) } : { kind: 'sign', text: through(at + 1) };
    }
  }
}

/** The position after the match of the sticky `pattern`, or `at` if it does not match there. */
function endOf(pattern: RegExp, sql: string, at: number): number {
  pattern.lastIndex = at;
  return pattern.test(sql) ? pattern.lastIndex : at;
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
  const text = quoted.slice(1, quoted.endsWith(quote) ? -1 : undefined);
  return text.includes(quote) ? text.replaceAll(quote + quote, quote) : text;
}
