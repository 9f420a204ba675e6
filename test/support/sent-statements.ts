// A TypeORM logger that records the text of each statement, for specs that count them.
import type { Logger } from 'typeorm';

export class SentStatements implements Logger {
  #statements: string[] = [];

  /** Returns the statements since the last call. */
  take(): string[] {
    return this.#statements.splice(0);
  }

  logQuery(sql: string): void {
    this.#statements.push(sql);
  }

  logQueryError(): void {}
  logQuerySlow(): void {}
  logSchemaBuild(): void {}
  logMigration(): void {}
  log(): void {}
}
