import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { REPOSITORY } from './repository-files.js';

/** One block of TypeScript in a document. */
export interface CodeBlock {
  /** A block that begins with `// src/x.ts` is that file. */
  readonly name: string;
  readonly code: string;
  readonly line: number;
}

/**
 * The files that a reader of the document has after each step. A step ends at a numbered heading, and where the document shows a new version of a
 * file. Then the others are those of the step before.
 *
 * @param root the folder with the README and the docs
 */
export function stepsOf(
  document: string,
  before: readonly CodeBlock[] = [],
  root = REPOSITORY,
): readonly CodeBlock[][] {
  const text = readFileSync(join(root, document), 'utf8');
  const steps: CodeBlock[][] = [
    [...before, ...(text.includes('./pending-payments/') ? copiedModule(root) : [])],
  ];
  const shown = new Set<string>();
  const endStep = () => {
    steps.push([...(steps.at(-1) as CodeBlock[])]);
    shown.clear();
  };
  for (const found of text.matchAll(/^## \d|^```ts[^\n]*\n(.*?)^```$/gms)) {
    const code = found[1];
    if (code === undefined) {
      if (shown.size > 0) endStep();
      continue;
    }
    const line = text.slice(0, found.index).split('\n').length;
    const name = /^\/\/ (\S+\.ts)\n/.exec(code)?.[1] ?? `src/line-${line}.ts`;
    if (shown.has(name)) endStep();
    shown.add(name);
    const step = steps.at(-1) as CodeBlock[];
    steps[steps.length - 1] = [...step.filter((block) => block.name !== name), { name, code, line }];
  }
  return steps;
}

/** Some documents tell their reader to copy this folder of the demo. */
function copiedModule(root: string): CodeBlock[] {
  const demo = join(root, 'apps/demo-billing');
  return readdirSync(join(demo, 'src/pending-payments'))
    .map((file) => `src/pending-payments/${file}`)
    .map((name) => ({ name, code: readFileSync(join(demo, name), 'utf8'), line: 0 }));
}

/** The files that a page takes from an earlier one. */
export function filesBefore(document: string, root = REPOSITORY): readonly CodeBlock[] {
  if (document === 'README.md') return [];
  const isForOtherOrms =
    /^docs\/fencing\/(?:prisma|drizzle|kysely|knex|sequelize|mikro-orm|transactional)\.md$/.test(document);
  if (isForOtherOrms) return stepsOf('docs/fencing/other-orms.md', [], root).at(-1) ?? [];
  // Its setups belong to two recipes, so it takes the files of neither. orm/recipes.full.spec.ts combines them.
  if (document === 'docs/fencing/postgres-js.md') return [];
  const fromNestNew = { name: 'src/app.module.ts', code: 'export class AppModule {}', line: 0 };
  return stepsOf('README.md', [fromNestNew], root).at(-1) ?? [];
}
