// A TypeORM logger that records the application's statements in the order in which the driver gets them, for comparison.ts.
import type { Logger } from 'typeorm';

import { position } from './run-program.js';

/** By branch. Each entry is the number of the call, the verb and the table: `#3 UPDATE invoice`. */
export type Statements = Record<string, string[]>;

export const APPLICATION_STATEMENT =
  /^(?:(SELECT) .*?FROM (?:\(SELECT .*?FROM )?|(INSERT)(?: IGNORE)? INTO |(UPDATE) |(DELETE) FROM )["`]?(invoice\w*|label|note)\b/s;
const CONTROL = /^(?:BEGIN|START TRANSACTION|COMMIT|ROLLBACK(?: TO)?|SAVEPOINT|RELEASE)\b/;
/** The statements of the guard on the application's tables: the stamp before a DELETE, and the probe of observing mode. */
const GUARD_STATEMENT =
  /^UPDATE \S+ SET .lockToken. = (?:(?!, ["`]\w+["`] = ).)*$|^SELECT DISTINCT .(?:id|invoice|invoiceId). FROM /s;
/** Without the guard, TypeORM reads the default token of a new line back. */
const TOKEN_RELOAD = /^SELECT [^,]*InvoiceLine_id., [^,]*InvoiceLine_lockToken. FROM /;

export class StatementLog implements Logger {
  #statements: Statements = {};

  /** Returns the statements since the last call. */
  take(): Statements {
    const taken = this.#statements;
    this.#statements = {};
    return taken;
  }

  logQuery(sql: string): void {
    const here = position.getStore();
    const summary = here && summaryOf(sql);
    if (summary)
      (this.#statements[here.branch] ??= []).push(here.call ? `#${here.call} ${summary}` : summary);
  }

  logQueryError(): void {}
  logQuerySlow(): void {}
  logSchemaBuild(): void {}
  logMigration(): void {}
  log(): void {}
}

/** Undefined for a statement of the guard. */
export function summaryOf(sql: string): string | undefined {
  const [control] = CONTROL.exec(sql) ?? [];
  if (control) return control === 'START TRANSACTION' ? 'BEGIN' : control;
  if (GUARD_STATEMENT.test(sql) || TOKEN_RELOAD.test(sql)) return undefined;
  return APPLICATION_STATEMENT.exec(sql)?.slice(1).filter(Boolean).join(' ');
}
