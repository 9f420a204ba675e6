import { outcomesOf, WHILE_NEVER_LOCKED, writePaths, type WritePath } from './write-paths.js';
import { shapes } from './shapes.js';
import { ways } from './methods.js';

const INTRODUCTION = `# Write paths

This page lists the ways to write an entity with \`@FencedBy\`. The tests run each of them on each database.

${table([
  ['The write runs …', 'Result'],
  ['under the lock of the row', 'written'],
  ['without a lock', '`UNFENCED_WRITE`'],
  ['after a new owner has acquired the lock', '`FENCED_OUT`; its transaction cannot commit'],
  ['under the lock of another row', 'one of these two errors'],
  ["inside `unfenced('reason', work)`", 'written'],
])}`;

const GUARDED = `## Guarded

An insert (\\*) needs no lock while \`lock_fence\` has no row for its key: the key was never locked, or its row was [purged](adr/0018-purging-lease-and-fence-rows.md).
`;

const REJECTED = `## Rejected

These writes cannot be guarded. They fail with \`UNFENCED_WRITE\` even under the lock.
`;

const NOTES = `## Special cases

- **New rows** need no lock until the transaction that inserted them ends. Criteria without a primary key match only the last 500 of them.
- **Generated keys** need no lock for the insert.
- **A \`save()\` without changes** needs no lock, but is rejected for a stale owner.
- **\`upsert()\`** increments a \`@VersionColumn()\`, as \`save()\` does.
- **Many-to-many** changes need the lock of the side with \`@JoinTable()\`, or of the other side if only that is fenced.
- **Database cascades** (\`ON DELETE\`, \`ON UPDATE\`) into a fenced table fail the boot, unless parent and child share a lock or you write
  \`@FencedBy(key, { acceptCascades: 'why' })\`. Cascades into junction tables are not checked.
- **Database functions, triggers, views and other connections** bypass the guard. A [write trigger](write-trigger.md) helps.
`;

const SINGLE_SAVES = `## Single-statement saves

\`save()\` always reads the row and compares it, as TypeORM does. If one guarded UPDATE follows, and nothing else needs the transaction, BEGIN
and COMMIT are omitted. The write then has the guarantees of \`update()\`. To keep the transaction, set \`singleStatementSave: false\`, or pass
\`{ transaction: true }\` to one call.

${table([
  ['Part', 'Condition'],
  [
    'Call',
    'The lock of the row is the only lock held. No transaction is open, and no other load of fenced rows runs under the lock. No option is set but `data`.',
  ],
  ['Object', 'It is one row that exists. No relation is set, and the object is not frozen.'],
  [
    'Entity',
    'It has no listener, subscriber, accessor, lazy relation, tree or single-table inheritance. Version, update-date and generated columns need PostgreSQL, and no transformer.',
  ],
  [
    'DataSource',
    'It connects to PostgreSQL, MariaDB or MySQL without a pooler, with autocommit. The guard enforces. There is no `isolationLevel`, and no subscriber of queries or transactions.',
  ],
])}
[ADR 38](adr/0038-single-statement-saves.md) has the reasons.

## A write that waits for a row

A guarded write may wait for a row that another transaction has locked. Meanwhile it keeps the next owner out. So when its lock is lost, for
example at \`maxHoldMs\`, the holder cancels the statement from a connection of its own. It checks for that every 200 ms. The write fails with
\`LEASE_LOST\`, and the next owner enters. A write that still waits for the connection pool is not sent.

The outcome is \`unknown\`: the write may finish before the cancellation arrives. In these cases nothing is cancelled:

- **The holder is frozen, or cannot reach the database.** The write may commit when it gets the row. The next owner waits for that, or fails with
  \`STORE_UNAVAILABLE\`, so it never reads before the write.
- **A pooler or proxy hides the session,** as PgBouncer does. The next owner waits in the same way. \`save()\` keeps its transaction there, and is
  rolled back. A write outside a transaction, such as \`update()\`, may commit. Limit the wait on the server, with \`lock_timeout\` or
  \`innodb_lock_wait_timeout\`.
- **The write has only a received token,** or the guard is in observing mode.
- **The database is SQLite.** Its busy timeout limits the wait.
`;

export function writePathsDocument(): string {
  const guarded = writePaths.filter(({ is }) => is !== 'rejected');
  const rejected = writePaths.filter(({ is }) => is === 'rejected');
  return [
    INTRODUCTION,
    REJECTED,
    ...groupsOf(rejected).map(
      ([group, paths]) => `### ${group}\n\n${table([['instead of', 'write'], ...paths.map(rejectedWay)])}`,
    ),
    GUARDED,
    ...groupsOf(guarded).map(([group, paths]) => `### ${group}\n\n${paths.map(guardedWay).join('\n')}\n`),
    NOTES,
    SINGLE_SAVES,
    shapeSection(),
  ].join('\n');
}

function groupsOf(paths: readonly WritePath[]): [group: string, paths: WritePath[]][] {
  const groups = [...new Set(paths.map(({ group }) => group))];
  return groups.map((group) => [group, paths.filter((path) => path.group === group)]);
}

function guardedWay(path: WritePath): string {
  return `- ${nameOf(path)}${outcomesOf(path).withoutToken === WHILE_NEVER_LOCKED ? ' \\*' : ''}`;
}

function rejectedWay(path: WritePath): string[] {
  return [nameOf(path), path.instead ?? ''];
}

/** The call at the beginning looks like code. */
function nameOf({ name }: WritePath): string {
  return name.replace(/ \(C\d+\)$/, '').replace(/^[\w.]+\([^)]*\)(\.\w+\([^)]*\))*/, '`$&`');
}

function shapeSection(): string {
  return `## Entity shapes

The tests also try ${ways.map(({ name }) => name).join(', ')} on entities with

${shapes.map(({ name }) => `- ${name}`).join('\n')}
`;
}

/** As the formatter would write it. */
function table(rows: readonly (readonly string[])[]): string {
  const [header = []] = rows;
  const widths = header.map((_, i) => Math.max(3, ...rows.map((row) => row[i]?.length ?? 0)));
  const line = (row: readonly string[]) =>
    `| ${row.map((cell, i) => cell.padEnd(widths[i] ?? 0)).join(' | ')} |\n`;
  const [first = [], ...rest] = rows;
  return line(first) + line(widths.map((width) => '-'.repeat(width))) + rest.map(line).join('');
}
