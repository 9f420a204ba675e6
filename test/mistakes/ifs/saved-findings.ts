// Writes down each finding as it comes, so that `--resume` can continue a run.
import { createHash } from 'node:crypto';
import { appendFileSync, existsSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';

import { COVERAGE } from '../../branch-coverage/records.js';
import type { Candidate } from './candidates.js';
import type { Selection } from './runner.js';
import type { Finding } from './search.js';

const FILE = join(COVERAGE, 'ifs.jsonl');

export class SavedFindings {
  readonly #findings = new Map<string, Finding>();

  constructor({ isResumed }: { isResumed: boolean }) {
    if (!isResumed) rmSync(FILE, { force: true });
    if (!existsSync(FILE)) return;
    // A process may have been killed while it wrote the last line.
    for (const line of readFileSync(FILE, 'utf8').split('\n'))
      if (line.endsWith('}]')) this.#findings.set(...(JSON.parse(line) as [string, Finding]));
  }

  get(candidate: Candidate, selection: Selection): Finding | undefined {
    return this.#findings.get(keyOf(candidate, selection));
  }

  /** An unclear finding is not saved, so the next run tries again. */
  add(candidate: Candidate, selection: Selection, finding: Finding): void {
    if (finding.kind === 'unclear') return;
    appendFileSync(FILE, `${JSON.stringify([keyOf(candidate, selection), finding])}\n`);
  }
}

/** It changes with the source file, and with the titles of the tests. */
function keyOf({ name, version }: Candidate, { spec, tests }: Selection): string {
  const titles = tests.map(({ title }) => title);
  const hash = createHash('sha256').update(JSON.stringify([version, titles]));
  return `${name} ${spec} ${hash.digest('hex').slice(0, 16)}`;
}
