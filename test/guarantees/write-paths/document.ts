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

On PostgreSQL, MariaDB and MySQL, \`save()\` of one row is one UPDATE, without SELECT, BEGIN and COMMIT. The result is TypeORM's, and the
write has the guarantees of \`update()\`. To turn this off, set \`singleStatementSave: false\`, or pass \`{ transaction: true }\` to one call.

${table([
  ['Part', 'Condition'],
  [
    'Call',
    'The lock of the row is the only lock held. No transaction is open. No option is set but `data` or `transaction: false`.',
  ],
  [
    'Object',
    'It was loaded under the lock, or is a plain object such as `{ id, status }`. No relation is set.',
  ],
  [
    'Columns with a value',
    'Text, UUID, string enum, integer, decimal, boolean, date or timestamp; on PostgreSQL also float. Other types only if they were loaded as NULL. No transformer or accessor.',
  ],
  [
    'Entity',
    'It has no listener, subscriber, lazy relation, tree or single-table inheritance. On MariaDB and MySQL: no version, update-date or generated column. On PostgreSQL: it is no view, and at boot its table has no rule and no `BEFORE UPDATE` row trigger of your own.',
  ],
  [
    'DataSource',
    'The guard enforces. There is no `isolationLevel`, custom type parser or `-FOUND_ROWS` flag, and no subscriber of queries or transactions.',
  ],
])}
The UPDATE matches only if the loaded columns still have their values, and each other column in the object changes. A date that was not
loaded must be NULL. Otherwise \`save()\` starts again the usual way, which costs one more statement. Statement-level triggers fire for that
one too. [ADR 38](adr/0038-single-statement-saves.md) has the reasons.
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
