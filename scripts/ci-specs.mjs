// node scripts/ci-specs.mjs matrix|required|rotated [COMMIT]: prints specs that `.ci/run` runs, one per line.
// `required` and `rotated` are those of the full suite.
// It fails if a guarantee in docs/reference/guarantees.md has no spec.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { guaranteesIn, matrixSpecs, requiredSpecs, rotatedSpecs } from './ci-plan.mjs';
import { REPOSITORY, say } from './clone.mjs';
import { run } from './run.mjs';

const [part, commit = 'HEAD'] = process.argv.slice(2);
if (part !== 'matrix' && part !== 'required' && part !== 'rotated') {
  say('Usage: node scripts/ci-specs.mjs matrix|required|rotated [COMMIT]');
  process.exit(2);
}

/** @param {string[]} args */
const git = (...args) => run('git', args, {}, REPOSITORY).trim();
const specs = git('ls-files', '--cached', '--others', '--exclude-standard', '*spec.ts').split('\n');
const guarantees = guaranteesIn(readFileSync(join(REPOSITORY, 'docs/reference/guarantees.md'), 'utf8'));
const required = requiredSpecs(guarantees, specs);
const hash = git('rev-parse', commit);
const lists = {
  matrix: matrixSpecs(hash, guarantees, specs),
  required,
  rotated: rotatedSpecs(hash, required, specs),
};
console.log(lists[part].join('\n'));
