// Decides which specs of the matrix and the full suite a CI run includes. ci-specs.mjs prints them for `.ci/run`.
import { createHash } from 'node:crypto';
import { suiteOf } from './suites.cjs';

/** The specs and folders of specs that every CI run includes, besides those that test the documented guarantees. */
export const ALWAYS = [
  'test/architecture',
  'test/benchmark',
  'test/compatibility',
  'test/guarantees/idempotency/messages/bullmq.full.spec.ts',
  'test/older',
  'test/orm/contract.full.spec.ts',
  'test/orm/differential.full.spec.ts',
  'test/orm/forgotten-tx.full.spec.ts',
  'test/orm/prisma-programs',
  'test/orm/transaction-rules.full.spec.ts',
  'test/orm/write-trigger',
  'test/packaging/nest-versions.full.spec.ts',
  'test/packaging/package.full.spec.ts',
  'test/typeorm/typeorm-0.3.full.spec.ts',
];

/** Specs that can take many minutes each. They are left out of the rotating sample of specs that CI runs. */
export const TOO_LONG = [
  'simulation/simulation.full.spec.ts',
  'test/demo/database-locks.full.spec.ts',
  'test/demo/embedded.full.spec.ts',
  'test/demo/lock-servers.full.spec.ts',
  'test/demo/pending-faults',
  'test/demo/servers.full.spec.ts',
  'test/guarantees/locks/load/storage.full.spec.ts',
  'test/guarantees/locks/races/random-owners.full.spec.ts',
  'test/guarantees/jobs/schedules/catch-up.full.spec.ts',
  'test/guarantees/jobs/schedules/rolling-restarts.full.spec.ts',
  'test/packaging/guide.full.spec.ts',
  'test/packaging/new-projects.full.spec.ts',
  'test/packaging/orm-recipes.full.spec.ts',
  'test/packaging/tracing-agents.full.spec.ts',
  'test/soak',
  'test/stores/holders.full.spec.ts',
];

/** How many further specs a CI run samples. */
export const ROTATED_SPECS = 2;
export const ROTATED_MISTAKES = 4;
/** The share of the matrix's further specs that a CI run samples. */
const ROTATED_MATRIX_SHARE = 1 / 10;

/** @typedef {{ text: string, tests: string[] }} Guarantee */

/**
 * Reads the rows of each table whose first column is "Guarantee".
 *
 * @param {string} markdown
 * @returns {Guarantee[]} `tests` has the specs and folders that a row names in its last column
 */
export function guaranteesIn(markdown) {
  const tables = markdown.match(/^\| *Guarantee *\|.*\n(?:\|.*\n?)+/gm) ?? [];
  const rows = tables.flatMap((table) => table.trim().split('\n').slice(2));
  return rows.map((row) => {
    const cells = row.split(/(?<!\\)\|/).slice(1, -1);
    const names = cells.at(-1)?.match(/(?<=`)(?:[\w./-]+spec\.ts|test\/[\w/-]+)(?=`)/g) ?? [];
    return { text: cells[0]?.trim() ?? '', tests: [...names] };
  });
}

/**
 * The full-suite specs that every CI run includes. For each documented guarantee, the first test that it names is
 * added, unless another of its tests is already included.
 *
 * @param {readonly Guarantee[]} guarantees
 * @param {readonly string[]} specs the paths of all specs
 * @throws if a guarantee names no test, or one that does not exist
 */
export function requiredSpecs(guarantees, specs) {
  const required = new Set(ALWAYS.flatMap((name) => specsNamed(name, specs)).filter(isFull));
  for (const { text, tests } of guarantees) {
    const named = tests.map((name) => specsNamed(name, specs));
    const missing = tests.find((_, i) => named[i]?.length === 0);
    if (missing) throw new Error(`The guarantee "${text}" names ${missing}, which does not exist.`);
    if (!named[0]) throw new Error(`The guarantee "${text}" names no test. Name a spec in its last column.`);
    if (named.flat().some((spec) => !isFull(spec) || required.has(spec))) continue;
    for (const spec of named[0]) required.add(spec);
  }
  return [...required].sort();
}

/**
 * Picks a sample of the full-suite specs that are not in `required`. The same commit always gets the same sample.
 *
 * @param {string} commit
 * @param {readonly string[]} required
 * @param {readonly string[]} specs the paths of all specs
 */
export function rotatedSpecs(commit, required, specs) {
  const excluded = new Set([...required, ...TOO_LONG.flatMap((name) => specsNamed(name, specs))]);
  const others = specs.filter((spec) => isFull(spec) && !excluded.has(spec));
  return sampleFor(commit, others, ROTATED_SPECS);
}

/**
 * The specs of the matrix that a CI run includes: all that `ALWAYS` or a guarantee names, and a sample of the others.
 *
 * @param {string} commit
 * @param {readonly Guarantee[]} guarantees
 * @param {readonly string[]} specs the paths of all specs
 */
export function matrixSpecs(commit, guarantees, specs) {
  const matrix = specs.filter((spec) => ['matrix', 'both'].includes(suiteOf(spec)));
  const names = [...ALWAYS, ...guarantees.flatMap(({ tests }) => tests)];
  const required = new Set(names.flatMap((name) => specsNamed(name, matrix)));
  const others = matrix.filter((spec) => !required.has(spec));
  return [...required, ...sampleFor(commit, others, Math.ceil(others.length * ROTATED_MATRIX_SHARE))].sort();
}

/**
 * @param {string} commit
 * @param {readonly string[]} names
 * @param {number} count
 */
export function sampleFor(commit, names, count) {
  /** @param {string} name */
  const rank = (name) => createHash('sha256').update(`${commit} ${name}`).digest().readUInt32BE();
  return names
    .map((name) => ({ name, rank: rank(name) }))
    .sort((a, b) => a.rank - b.rank)
    .slice(0, count)
    .map(({ name }) => name);
}

/**
 * @param {string} name a folder, or the end of a spec's path
 * @param {readonly string[]} specs
 */
export function specsNamed(name, specs) {
  const [ending, folder] = [`/${name}`, `${name.replace(/\/$/, '')}/`];
  return specs.filter((spec) => spec === name || spec.endsWith(ending) || spec.startsWith(folder));
}

/** @param {string} spec */
function isFull(spec) {
  return spec.endsWith('.full.spec.ts');
}
