import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { WARNINGS } from '../../libs/distributed-lock/test/setup-internals.js';
import { pathsBelow, REPOSITORY } from './repository-files.js';

it('each warning code is named by a test', () => {
  // Tests that several specs share are in files with other names.
  const tests = [
    ...pathsBelow('libs/distributed-lock/src').filter((path) => path.endsWith('.spec.ts')),
    ...pathsBelow('test'),
  ]
    .filter((path) => path.endsWith('.ts'))
    .map((path) => readFileSync(join(REPOSITORY, path), 'utf8'))
    .filter((text) => text.includes('expect'));
  const named = new Set(tests.flatMap((text) => text.match(/\b[A-Z][A-Z_\d]+\b/g) ?? []));
  expect(Object.keys(WARNINGS).filter((code) => !named.has(code))).toEqual([]);
});
