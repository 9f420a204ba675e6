// Says what a text of SQL does. The TypeORM guard, the adapters and the SQLite driver ask here, and match no SQL
// themselves. The answers come from tokens, so comments, letter case and white space change none of them.

import type { Effect, SavepointCommand } from '../../transaction/index.js';
import type { Dialect } from './dialect.js';
import { firstReadTableOf } from './sql-reads.js';
import { callsRoutine } from './sql-routines.js';
import { isSign, readingsOf, scan, type Token, wordOf } from './sql-scanner.js';
import { type SqlWrite, writesOf } from './sql-writes.js';

export type Control = 'begin' | 'commit' | 'rollback' | null;

/**
 * - `control` begins or ends a transaction or a savepoint.
 * - `setting` reads or changes a setting of the session.
 * - `query` uses tables, and changes no row by itself. Its expressions may still call a function.
 */
type Kind = 'control' | 'setting' | 'query' | 'other';

/** The one list of harmless statements, by their first word. */
const KINDS: ReadonlyMap<string, Kind> = new Map(
  Object.entries({
    control: 'begin start commit end rollback abort savepoint release',
    setting: 'set reset show',
    query: 'select with values table describe desc explain pragma lock',
  }).flatMap(([kind, verbs]) => verbs.split(' ').map((verb) => [verb, kind as Kind] as const)),
);

/** MySQL and MariaDB commit the open transaction before a statement that begins with these words. */
const COMMITS_IMPLICITLY =
  /^(?:(?:create|alter|drop) (?!(?:or replace )?temporary |prepare )|(?:truncate|rename|grant|revoke|flush|install|uninstall) |(?:lock|unlock) tables? |(?:analyze|check|optimize|repair) (?:\w+ )?tables? |set (?:session |local )?autocommit )/;
/** On MySQL and MariaDB, a statement that begins with these words has a body with semicolons of its own. */
const HAS_BODY =
  /^(?:begin not atomic|if|case|while|loop|repeat|for|declare|(?:create|alter) (?!(?:temporary )?table )(?:\S+ )*?(?:procedure|function|trigger|event|package)) /;

/** These bound the memory of the cache, also for an application that writes its values into the text. */
export const MOST_CACHED_TEXTS = 200;
const LONGEST_CACHED_TEXT = 2_000;

const caches: Readonly<Record<Dialect, Map<string, ClassifiedSql>>> = {
  postgres: new Map(),
  mysql: new Map(),
  sqlite: new Map(),
};

/**
 * Classifies all statements of `sql`. Each answer is derived when it is first needed. An ORM sends the same texts again
 * and again, and the answers depend on the text alone, so they are cached.
 */
export function classify(dialect: Dialect, sql: string): ClassifiedSql {
  if (sql.length > LONGEST_CACHED_TEXT) return new ClassifiedSql(dialect, sql);
  const cache = caches[dialect];
  let classified = cache.get(sql);
  if (!classified) {
    if (cache.size >= MOST_CACHED_TEXTS) cache.clear();
    cache.set(sql, (classified = new ClassifiedSql(dialect, sql)));
  }
  return classified;
}

export class ClassifiedSql {
  /** The first keyword, in lower case. */
  readonly verb: string;
  /** True for one statement that is neither control nor setting. Nearly all are, and their first word decides that. */
  readonly isOrdinary: boolean;
  #readings: readonly (readonly Token[])[] | undefined;
  #parsed: readonly Command[] | undefined;
  #writes: readonly SqlWrite[] | undefined;
  #effect: Effect | undefined;
  #controls: readonly NonNullable<Control>[] | undefined;
  #savepoints: readonly SavepointCommand[] | undefined;

  constructor(
    private readonly dialect: Dialect,
    private readonly sql: string,
  ) {
    this.verb = firstWordOf(scan(dialect, sql));
    const kind = KINDS.get(this.verb);
    this.isOrdinary = kind !== 'control' && kind !== 'setting' && !sql.includes(';');
  }

  /** On MySQL and MariaDB, under the default sql_mode. */
  get tokens(): readonly Token[] {
    return this.#allReadings[0] ?? [];
  }

  /** How it changes the state of its session. A text that begins a transaction and also ends it changes nothing. See also {@link restartsTransaction}. */
  control(isInTransaction: boolean): Control {
    if (this.isOrdinary) return null;
    const controls = (this.#controls ??= this.#commands.flatMap(({ control }) => control ?? []));
    const end = controls.find((control) => control !== 'begin') ?? null;
    if (isInTransaction && end) return end;
    if (controls.at(-1) === 'begin') return 'begin';
    return controls.includes('begin') ? null : end;
  }

  /** True if it ends a transaction and leaves a new one open, as `COMMIT AND CHAIN` and `COMMIT; BEGIN` do. */
  get restartsTransaction(): boolean {
    if (this.isOrdinary) return false;
    const controls = this.#commands.filter(({ control }) => control);
    const last = controls.at(-1);
    return last?.control === 'begin' ? controls.some(({ control }) => control !== 'begin') : !!last?.chains;
  }

  /** In the order of its statements. */
  get savepoints(): readonly SavepointCommand[] {
    return (this.#savepoints ??= this.isOrdinary
      ? []
      : this.#commands.flatMap(({ savepoint }) => savepoint ?? []));
  }

  /** True if a failure leaves open whether it has rolled back: one statement may have run before another failed. */
  get mayRollBackPartly(): boolean {
    if (this.isOrdinary || this.#commands.length < 2) return false;
    return this.#commands.some(({ control, savepoint }) => (control ?? savepoint?.action) === 'rollback');
  }

  /** The level that it sets for the open or the next transaction, such as `repeatable read`. */
  get isolation(): string | undefined {
    if (this.isOrdinary) return undefined;
    let level: string | undefined;
    for (const { control, isolation } of this.#commands)
      level = control === 'commit' || control === 'rollback' ? undefined : (isolation ?? level);
    return level;
  }

  /** False if it only controls the transaction or the session. Then it takes no snapshot, and locks no row. */
  get usesData(): boolean {
    return this.isOrdinary || this.#commands.some((command) => command.usesData);
  }

  /** True if it begins with a query, and its text shows no write that belongs to that query. */
  get isQuery(): boolean {
    return KINDS.get(this.verb) === 'query' && (this.verb !== 'with' || this.writes.length === 0);
  }

  /** True if its verb always responds with rows. A write may do so too, with RETURNING. */
  get returnsRows(): boolean {
    return ['select', 'with', 'show'].includes(this.verb);
  }

  /** True if a transaction that is open before it would be over after it. */
  get endsTransaction(): boolean {
    return this.#hasOnlyRows ? false : this.#commands.some((command) => command.endsTransaction);
  }

  /** True if it prepares a two-phase transaction, which survives its connection, or begins one that can be prepared. */
  get outlivesSession(): boolean {
    return this.#hasOnlyRows ? false : this.#commands.some((command) => command.outlivesSession);
  }

  /** The writes that its text shows. */
  get writes(): readonly SqlWrite[] {
    return (this.#writes ??= writesOf(this.dialect, this.sql, () => this.#allReadings));
  }

  /** Undefined unless it is a query of a table. */
  get firstReadTable(): string | undefined {
    return this.isQuery ? firstReadTableOf(this.tokens) : undefined;
  }

  /** Whether it may write. It does not look into views. */
  get effect(): Effect {
    if (this.writes.length > 0) return 'write';
    return (this.#effect ??= this.#allReadings.some((tokens) => this.#mayHideWrite(tokens))
      ? 'unknown'
      : 'read');
  }

  #mayHideWrite(tokens: readonly Token[]): boolean {
    const commands = tokens === this.tokens ? this.#commands : commandsOf(this.dialect, tokens);
    return commands.some((command) => command.mayHideWrite);
  }

  /** True for one statement that reads or writes rows. It spares the scan of the statements that an ORM sends. */
  get #hasOnlyRows(): boolean {
    return this.isOrdinary && ['select', 'insert', 'update', 'delete', 'with'].includes(this.verb);
  }

  get #allReadings(): readonly (readonly Token[])[] {
    return (this.#readings ??= readingsOf(this.dialect, this.sql));
  }

  get #commands(): readonly Command[] {
    return (this.#parsed ??= commandsOf(this.dialect, this.tokens));
  }
}

function firstWordOf(tokens: Iterable<Token>): string {
  for (const token of tokens) if (token.kind !== 'sign') return wordOf(token);
  return '';
}

/** Splits at semicolons, but not at those in the body of a routine or a trigger. */
function commandsOf(dialect: Dialect, tokens: readonly Token[]): readonly Command[] {
  const commands: Command[] = [];
  for (let start = 0, end: number; start < tokens.length; start = end + 1) {
    end = semicolonFrom(tokens, start);
    if (end === start) continue;
    const head = new Command(dialect, tokens.slice(start, end));
    // The drivers of SQLite run one statement. MySQL does not show where a body ends without its full grammar.
    if (dialect === 'sqlite' || (dialect === 'mysql' && head.hasBody)) end = tokens.length;
    else if (head.hasBody)
      while (end < tokens.length && !closesBody(tokens, end)) end = semicolonFrom(tokens, end + 1);
    commands.push(head.hasBody ? new Command(dialect, tokens.slice(start, end)) : head);
  }
  return commands;
}

function semicolonFrom(tokens: readonly Token[], start: number): number {
  let at = start;
  while (at < tokens.length && !isSign(tokens[at], ';')) at += 1;
  return at;
}

/** PostgreSQL: `BEGIN ATOMIC …; END;`. The END of a CASE never follows a semicolon. */
function closesBody(tokens: readonly Token[], semicolon: number): boolean {
  const before = tokens[semicolon - 2];
  return wordOf(tokens[semicolon - 1]) === 'end' && (isSign(before, ';') || wordOf(before) === 'atomic');
}

/** `@name`, unlike the system variable `@@name`. */
function isUserVariable(tokens: readonly Token[], at: number): boolean {
  return isSign(tokens[at - 1], '@') && !isSign(tokens[at - 2], '@');
}

/** One statement of a text. */
class Command {
  readonly isolation: string | undefined;
  readonly #tokens: readonly Token[];
  /** Its keywords and unquoted names, in lower case. */
  readonly #words: readonly string[];
  /** The same, each followed by one space. */
  readonly #phrase: string;
  readonly #verb: string;

  constructor(
    private readonly dialect: Dialect,
    tokens: readonly Token[],
  ) {
    // MariaDB: SET STATEMENT max_statement_time = 1 FOR …
    const hasPrefix = dialect === 'mysql' && wordOf(tokens[0]) === 'set' && wordOf(tokens[1]) === 'statement';
    this.#tokens = hasPrefix
      ? tokens.slice(tokens.findIndex((token) => wordOf(token) === 'for') + 1)
      : tokens;
    this.#words = this.#tokens.flatMap((token, at, all) =>
      isUserVariable(all, at) ? [] : wordOf(token) || [],
    );
    this.#phrase = `${this.#words.join(' ')} `;
    this.#verb = firstWordOf(this.#tokens);
    this.isolation = this.#readIsolation();
  }

  get hasBody(): boolean {
    if (this.dialect === 'postgres')
      return this.#verb === 'create' && this.#phrase.includes(' begin atomic ');
    return this.dialect === 'mysql' && (HAS_BODY.test(this.#phrase) || isSign(this.#tokens[1], ':'));
  }

  get control(): Control {
    if (this.#kind !== 'control' || this.savepoint) return null;
    const [verb, next] = this.#words;
    if (next === 'prepared') return null; // it ends another transaction than that of the session
    if (verb === 'begin' || (verb === 'start' && next === 'transaction')) return 'begin';
    if (verb === 'commit' || verb === 'end') return 'commit';
    return verb === 'rollback' || verb === 'abort' ? 'rollback' : null;
  }

  get chains(): boolean {
    return this.#phrase.includes(' and chain ');
  }

  get savepoint(): SavepointCommand | undefined {
    const isRollback = this.#verb === 'rollback' && this.#words.includes('to');
    const last = this.#tokens.at(-1);
    if (!last || !(isRollback || this.#verb === 'savepoint' || this.#verb === 'release')) return undefined;
    const action = isRollback ? 'rollback' : this.#verb === 'release' ? 'release' : 'set';
    const keepsCase = this.dialect === 'postgres' && last.kind === 'name';
    return { action, name: keepsCase ? last.text : last.text.toLowerCase() };
  }

  #readIsolation(): string | undefined {
    // On PostgreSQL, SESSION and LOCAL change nothing here. On MySQL, SESSION sets the default of later transactions.
    const phrase =
      this.dialect === 'postgres' ? this.#phrase.replace(/^set (?:local|session) /, 'set ') : this.#phrase;
    if (this.dialect === 'postgres' && phrase.startsWith('set transaction_isolation '))
      return /^(?:read|repeatable|serializable).*/.exec(this.#tokens.at(-1)?.text.toLowerCase() ?? '')?.[0];
    if (this.control !== 'begin' && !phrase.startsWith('set transaction ')) return undefined;
    return / isolation level (serializable|\w+ \w+) /.exec(phrase)?.[1];
  }

  get usesData(): boolean {
    if (this.#kind === 'query' || this.#kind === 'other') return true;
    if (this.savepoint) return false;
    // START TRANSACTION WITH CONSISTENT SNAPSHOT, SET TRANSACTION SNAPSHOT, SET @total = (SELECT …), SET @id = book()
    return this.#words.includes('snapshot') || this.#words.includes('select') || this.mayHideWrite;
  }

  get endsTransaction(): boolean {
    const { control } = this;
    if (control === 'commit' || control === 'rollback') return true;
    if (this.dialect !== 'mysql') return this.outlivesSession;
    return control === 'begin' || COMMITS_IMPLICITLY.test(this.#phrase);
  }

  get outlivesSession(): boolean {
    return /^(?:prepare transaction $|xa (?:start|begin|prepare) )/.test(this.#phrase);
  }

  get mayHideWrite(): boolean {
    if (this.#kind === 'control') return false;
    // SELECT … INTO creates a table, and EXPLAIN ANALYZE EXECUTE runs a prepared statement.
    if (this.#kind === 'other' || this.#words.includes('into') || this.#words.includes('execute'))
      return true;
    // A function of SQLite runs in the application, not in the transaction.
    return this.dialect !== 'sqlite' && callsRoutine(this.#tokens);
  }

  get #kind(): Kind {
    return this.hasBody ? 'other' : (KINDS.get(this.#verb) ?? 'other');
  }
}
