// Recognizes the statements that begin or end a transaction, for the TypeORM guard and the adapters.

import type { Dialect } from './dialect.js';

export type Control = 'begin' | 'commit' | 'rollback' | null;

const LEADING = String.raw`^(?:\s|--[^\n]*\n|/\*[\s\S]*?\*/)*`;
const BEGIN = new RegExp(`${LEADING}(?:begin|start\\s+transaction)\\b`, 'i');
const COMMIT = new RegExp(`${LEADING}(?:commit|end)\\b`, 'i');
const ROLLBACK = new RegExp(`${LEADING}(?:rollback|abort)\\b(?!\\s+(?:work\\s+|transaction\\s+)?to\\b)`, 'i');
const PREPARE = new RegExp(`${LEADING}prepare\\s+transaction\\b`, 'i');
const XA = new RegExp(`${LEADING}xa\\s+(?:start|begin|prepare)\\b`, 'i');
/** MySQL and MariaDB implicitly commit the open transaction before these statements. */
const COMMITS_BEFORE = new RegExp(
  `${LEADING}(?:(?:create|alter|drop)\\s+(?!(?:or\\s+replace\\s+)?temporary\\b|prepare\\b)|truncate\\b|rename\\b|(?:un)?lock\\s+tables?\\b|` +
    'grant\\b|revoke\\b|(?:analyze|check|optimize|repair)\\s+(?:\\w+\\s+)?table\\b|flush\\b|(?:un)?install\\b|' +
    'set\\s+(?:session\\s+|@@(?:session\\.)?)?autocommit\\b)',
  'i',
);

export function controlOf(sql: string): Control {
  if (COMMIT.test(sql)) return 'commit';
  if (BEGIN.test(sql)) return 'begin';
  return ROLLBACK.test(sql) ? 'rollback' : null;
}

/**
 * Whether `sql` prepares a two-phase transaction, which survives its connection, or begins one that can be prepared.
 */
export function outlivesSession(sql: string): boolean {
  return PREPARE.test(sql) || XA.test(sql);
}

/** Whether the transaction would be over after `sql`. */
export function endsTransaction(dialect: Dialect, sql: string): boolean {
  const control = controlOf(sql);
  if (control === 'commit' || control === 'rollback') return true;
  return dialect === 'mysql' ? control === 'begin' || COMMITS_BEFORE.test(sql) : PREPARE.test(sql);
}
