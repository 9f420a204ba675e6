import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { GENERATORS, REPOSITORY } from '../../scripts/generated/generators.js';

/** These run the compiler on the whole library. */
export const SLOW = ['options', 'api', 'events'];

export function describeGeneratedFiles(names: readonly string[]): void {
  it.each(names)(
    'the repository has what `npm run generate %s` writes',
    (name) => {
      const files = GENERATORS[name]?.() ?? {};
      const stored = Object.keys(files).map((path) => [path, readFileSync(join(REPOSITORY, path), 'utf8')]);
      expect(stored).not.toEqual([]);
      expect(Object.fromEntries(stored)).toEqual(files);
    },
    120_000,
  );
}
