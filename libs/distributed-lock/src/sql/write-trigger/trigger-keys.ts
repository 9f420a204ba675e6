// Reads from the catalog which key templates have a write trigger. Installed triggers of all releases must be understood.

import { type KeyTemplate, parseKeyTemplate } from '../../core/index.js';
import type { SqlSession } from '../connections/connection.js';
import { hexLiteralsOf, type ServerDialect } from './published-keys.js';

export interface TriggerKeys {
  /** Whether some table has a trigger with the literals of `template`. One that observes or is disabled counts. */
  has(template: KeyTemplate): boolean;
  /** False if the user may not see all triggers. */
  readonly isComplete: boolean;
}

const isCurrentUser = "CAST(REPLACE(GRANTEE, CHAR(39), '') AS BINARY) = CAST(CURRENT_USER() AS BINARY)";

/** A row without a body says that the user may lack TRIGGER on the database. MariaDB skips the comment. */
const BODIES: Readonly<Record<ServerDialect, string>> = {
  // The condition of a trigger is not read, because that would wait for a migration that has locked its table.
  postgres: `
    SELECT DISTINCT p.prosrc AS body FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid WHERE t.tgname = 'lock_guard_update'`,
  mysql: `
    SELECT ACTION_STATEMENT AS body FROM information_schema.TRIGGERS
      WHERE EVENT_OBJECT_SCHEMA = DATABASE() AND TRIGGER_NAME LIKE 'lock_guard_update_%'
    UNION ALL SELECT NULL FROM DUAL WHERE NOT EXISTS (
      SELECT 1 FROM information_schema.USER_PRIVILEGES
        WHERE PRIVILEGE_TYPE = 'TRIGGER' AND ${isCurrentUser} /*!80016 AND NOT @@partial_revokes */
    ) AND NOT EXISTS (
      SELECT 1 FROM information_schema.SCHEMA_PRIVILEGES
        WHERE PRIVILEGE_TYPE = 'TRIGGER' AND ${isCurrentUser} AND CAST(DATABASE() AS BINARY) LIKE CAST(TABLE_SCHEMA AS BINARY)
    )`,
};

interface KeyReader {
  readonly ofTemplate: (template: KeyTemplate) => string;
  /** Undefined for a trigger without a key. */
  readonly ofBody: (body: string) => string | undefined;
}

const literalsOf = ({ literals }: KeyTemplate): string => JSON.stringify(literals);

const READERS: Readonly<Record<ServerDialect, KeyReader>> = {
  // The message has the key, in one of the three forms of `textLiteral()`.
  postgres: {
    ofTemplate: literalsOf,
    ofBody(body) {
      const [, escaped, hex] =
        /under the lock ' \|\| (?:E?'([^']*)'|convert_from\(decode\('(\w+)')/.exec(body) ?? [];
      const key = hex ? fromHex(hex) : escaped?.replace(/\\x(\w\w)/g, (_, byte: string) => fromHex(byte));
      return key === undefined ? undefined : literalsOf(parseKeyTemplate(key));
    },
  },
  // The message may be cut, so the literals are taken from the first digest of the condition.
  mysql: {
    ofTemplate: (template) => hexLiteralsOf(template).filter(Boolean).join(),
    ofBody(body) {
      const [, digest] = body.split('SHA2(');
      return digest && [...digest.matchAll(/X'(\w+)'/g)].map(([, hex]) => hex).join();
    },
  },
};

/** Never rejects. On PostgreSQL, a failure ends the session's transaction. */
export async function triggerKeys(session: SqlSession, dialect: ServerDialect): Promise<TriggerKeys> {
  const { ofBody, ofTemplate } = READERS[dialect];
  try {
    const rows = (await session.query(BODIES[dialect])) as readonly {
      readonly body: string | Buffer | null;
    }[];
    const found = new Set(rows.map(({ body }) => ofBody(String(body ?? ''))));
    return { has: (template) => found.has(ofTemplate(template)), isComplete: rows.every(({ body }) => body) };
  } catch {
    return { has: () => false, isComplete: false }; // a host may hide its catalog
  }
}

function fromHex(hex: string): string {
  return Buffer.from(hex, 'hex').toString();
}
