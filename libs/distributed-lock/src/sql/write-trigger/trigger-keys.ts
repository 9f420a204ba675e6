// Reads from the catalog which key templates have a write trigger. Installed triggers of all releases must be understood.

import { type KeyTemplate, parseKeyTemplate } from '../../core/index.js';
import type { SqlSession } from '../connections/connection.js';
import type { ServerDialect } from './published-keys.js';

export interface TriggerKeys {
  /** Whether some table has a trigger for locks of `template`. One that observes or is disabled counts. */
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

/** Stands for each placeholder in the shape of a template, such as `account:<>`. */
const ANY = '<>';

const shapeOf = ({ literals }: KeyTemplate): string => literals.join(ANY);

/** Reads the shape of a trigger's key from its body. Undefined for a trigger without a key. */
const SHAPE_IN: Readonly<Record<ServerDialect, (body: string) => string | undefined>> = {
  // The message has the key, in one of the three forms of `textLiteral()`.
  postgres(body) {
    const [, escaped, hex] =
      /under the lock ' \|\| (?:E?'([^']*)'|convert_from\(decode\('(\w+)')/.exec(body) ?? [];
    const key = hex ? fromHex(hex) : escaped?.replace(/\\x(\w\w)/g, (_, byte: string) => fromHex(byte));
    return key === undefined ? undefined : shapeOf(parseKeyTemplate(key));
  },
  // The message may be cut, so the key is taken from the first digest of the condition. Its separators have a NUL.
  mysql(body) {
    const [, digest] = body.split('SHA2(');
    if (digest === undefined) return undefined;
    const parts = [...digest.matchAll(/X'(\w+)'|\bOLD\./g)].map(([, hex]) => (hex ? fromHex(hex) : ANY));
    return parts.join('').replaceAll('\0', '');
  },
};

/**
 * Whether two shapes name the same locks, as `row:<>:<>` and `row:account:<>` do. A placeholder stands only for a whole
 * word between colons, because `user-<>` and `user-card-<>` are meant for different tables.
 */
function overlap(one: string, other: string): boolean {
  const [ours, theirs] = [one.split(':'), other.split(':')];
  const covers = (part: string, word: string): boolean => part === ANY && /^[\w.-]+$/.test(word);
  return (
    ours.length === theirs.length &&
    theirs.every((part, i) => part === ours[i] || covers(part, ours[i]!) || covers(ours[i]!, part))
  );
}

/** Never rejects. On PostgreSQL, a failure ends the session's transaction. */
export async function triggerKeys(session: SqlSession, dialect: ServerDialect): Promise<TriggerKeys> {
  try {
    const rows = (await session.query(BODIES[dialect])) as readonly {
      readonly body: string | Buffer | null;
    }[];
    const found = rows.flatMap(({ body }) => SHAPE_IN[dialect](String(body ?? '')) ?? []);
    return {
      has: (template) => found.some((shape) => overlap(shape, shapeOf(template))),
      isComplete: rows.every(({ body }) => body),
    };
  } catch {
    return { has: () => false, isComplete: false }; // a host may hide its catalog
  }
}

function fromHex(hex: string): string {
  return Buffer.from(hex, 'hex').toString();
}
