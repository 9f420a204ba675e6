import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { REPOSITORY } from './repository-files.js';

describe('the repository', () => {
  it('locks dependencies by version and hash, without the address that they came from', () => {
    const lock = JSON.parse(readFileSync(join(REPOSITORY, 'package-lock.json'), 'utf8'));
    const addresses = Object.values<{ resolved?: string }>(lock.packages).flatMap(
      ({ resolved }) => resolved ?? [],
    );
    expect(addresses).toEqual([]);
  });

  it('accepts any version under the name mysql, because projects install mysql2 under it', () => {
    const { peerDependencies } = JSON.parse(readFileSync(join(REPOSITORY, 'package.json'), 'utf8'));
    expect(peerDependencies.mysql).toBe('*');
  });
});
