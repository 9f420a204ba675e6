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

  it('accepts any version of each optional peer, so that an unused one cannot fail an install', () => {
    const { peerDependencies, peerDependenciesMeta } = JSON.parse(readFileSync(join(REPOSITORY, 'package.json'), 'utf8'));
    const lock = JSON.parse(readFileSync(join(REPOSITORY, 'package-lock.json'), 'utf8'));
    expect(Object.keys(peerDependenciesMeta).filter((name) => peerDependencies[name] !== '*')).toEqual([]);
    expect(lock.packages[''].peerDependencies).toEqual(peerDependencies);
  });
});
