// Records what an application can observe of one program: its events, and its statements with their tenant and user.
import type { QueryRunner } from 'typeorm';

import { position } from '../run-program.js';
import { APPLICATION_STATEMENT, StatementLog, summaryOf } from '../statement-log.js';

export const withoutComment = (sql: string): string => sql.replace(/^\/\*.*?\*\/ /, '');

export class Recorder extends StatementLog {
  tenant = '';
  events: string[] = [];
  statements: string[] = [];
  /** The tenants of all statements on the application's tables, including those that the guard adds. */
  tenants = new Set<string>();
  /** By runner, since it is luck what a pooled connection keeps from its last use. */
  readonly #sessions = new WeakMap<QueryRunner, Record<string, string>>();

  begin(tenant: string): void {
    Object.assign(this, { tenant, events: [], statements: [], tenants: new Set() });
  }

  note(event: string, carried?: unknown): void {
    this.events.push(carried === undefined ? event : `${event} ${describeValue(carried)}`);
  }

  override logQuery(text: string, _parameters?: unknown, runner?: QueryRunner): void {
    if (!runner || !position.getStore()) return;
    const sql = withoutComment(text);
    const session = this.#sessions.get(runner) ?? {};
    const [, name, value] = /^SET (?:app\.|@)(tenant|actor) = '(.*)'$/.exec(sql) ?? [];
    if (name && value) this.#sessions.set(runner, { ...session, [name]: value });
    if (APPLICATION_STATEMENT.test(sql)) this.tenants.add(session['tenant'] ?? 'none');
    const summary = summaryOf(sql);
    if (summary) this.statements.push([summary, ...Object.entries(session).flat()].join(' '));
  }
}

/** Under these names, a number is an id that the database has generated. */
const GENERATED = new Set(['id', 'entity', 'entityId', 'lines']);
/** No query orders the rows of these relations. */
const UNORDERED = new Set(['lines', 'labels']);

/** Shows classes too. It leaves out times, generated ids, the driver's raw results, and stored tokens, which the guard does not load. */
export function describeValue(value: unknown, name = '', parents: readonly unknown[] = []): string {
  if (typeof value === 'function') return 'function';
  if (typeof value === 'number' && GENERATED.has(name)) return 'generated';
  if (typeof value !== 'object' || value === null) return String(value);
  if ('getTime' in value) return 'Date';
  if (parents.includes(value)) return 'cycle';
  const path = [...parents, value];
  if (Array.isArray(value)) {
    const items = value.map((item) => describeValue(item, name, path));
    return `[${(UNORDERED.has(name) ? items.sort() : items).join(', ')}]`;
  }
  const members = Object.entries(value)
    .filter(([key, member]) => member !== undefined && key !== 'raw')
    .filter(([key, member]) => key !== 'lockToken' || typeof member === 'function')
    .map(([key, member]) => `${key}: ${describeValue(member, key, path)}`);
  return `${value.constructor?.name}{${members.sort().join(', ')}}`;
}
