import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { PACKAGE_SETS } from '../../scripts/dependencies.mjs';
import { REPOSITORY } from './repository-files.js';

const SETS = Object.keys(PACKAGE_SETS).map((set) => `test/packages/${set}`);
const read = (folder: string, file: string) =>
  JSON.parse(readFileSync(join(REPOSITORY, folder, file), 'utf8'));
const lockedIn = (folder: string) =>
  Object.keys(read(folder, 'package-lock.json').packages).map((path) => path.replace(/.*node_modules\//, ''));

describe('the repository', () => {
  it('installs only what the build, the demo and the unit tests need in its root', () => {
    expect(
      lockedIn('.').filter((name) => /prisma|apollo|kafka|playwright|vitepress|eslint/.test(name)),
    ).toEqual([]);
    expect(lockedIn('.').length).toBeLessThanOrEqual(600);
  });

  it('has one copy of Nest and of TypeORM', () => {
    const shared = ['@nestjs/common', '@nestjs/core', 'typeorm'];
    expect(['.', ...SETS].flatMap(lockedIn).filter((name) => shared.includes(name))).toEqual(shared);
  });

  it('names each development dependency in one manifest, as its lock file does', () => {
    const declared = ['.', ...SETS].map((folder) => read(folder, 'package.json').devDependencies);
    const locked = ['.', ...SETS].map(
      (folder) => read(folder, 'package-lock.json').packages[''].devDependencies,
    );
    const names = declared.flatMap(Object.keys);
    expect(names).toEqual([...new Set(names)]);
    expect(locked).toEqual(declared);
  });

  it.each(['.', ...SETS])(
    'locks the dependencies of %s by version and hash, without the address that they came from',
    (folder) => {
      const lock = read(folder, 'package-lock.json');
      const addresses = Object.values<{ resolved?: string }>(lock.packages).flatMap(
        ({ resolved }) => resolved ?? [],
      );
      expect(addresses).toEqual([]);
    },
  );

  it('accepts any version of each optional peer, so that an unused one cannot fail an install', () => {
    const { peerDependencies, peerDependenciesMeta } = JSON.parse(
      readFileSync(join(REPOSITORY, 'package.json'), 'utf8'),
    );
    const lock = JSON.parse(readFileSync(join(REPOSITORY, 'package-lock.json'), 'utf8'));
    expect(Object.keys(peerDependenciesMeta).filter((name) => peerDependencies[name] !== '*')).toEqual([]);
    expect(lock.packages[''].peerDependencies).toEqual(peerDependencies);
  });
});
