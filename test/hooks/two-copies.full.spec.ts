import { cpSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { join } from 'node:path';

import { REPOSITORY } from '../architecture/repository-files.js';

const SOURCES = 'libs/distributed-lock/src';

/** Boots an application that needs each hook in Nest's classes, except the one for message handlers. */
async function bootCopyIn(root: string): Promise<void> {
  const { Controller } = await import('@nestjs/common');
  const { ScheduleModule } = await import('@nestjs/schedule');
  const { Test } = await import('@nestjs/testing');
  const { DistributedLockModule } = await import(join(root, SOURCES, 'index.ts'));
  const { LockTesting } = await import(join(root, SOURCES, 'testing/index.ts'));
  LockTesting.install();
  await LockTesting.uninstall();

  @Controller()
  class Payments {}

  const options = { store: 'memory:', idempotentRoutes: true, httpExceptions: true };
  const imports = [DistributedLockModule.forRoot(options), ScheduleModule.forRoot()];
  const app = await Test.createTestingModule({ imports, controllers: [Payments] }).compile();
  await (await app.init()).close();
}

// A program that both imports and requires the package loads it twice.
describe('two copies of the library in one process', () => {
  let copy: string;

  beforeAll(() => {
    const cache = join(REPOSITORY, '.cache');
    mkdirSync(cache, { recursive: true });
    copy = mkdtempSync(join(cache, 'second-copy-'));
    const filter = (path: string) => !path.endsWith('.spec.ts');
    cpSync(join(REPOSITORY, SOURCES), join(copy, SOURCES), { recursive: true, filter });
  });
  afterAll(() => rmSync(copy, { recursive: true }));

  it('wrap Nest once', async () => {
    jest.resetModules();
    const { NEST_PATCHES } = await import('./patches.js');

    await bootCopyIn(REPOSITORY);
    const unhooked = NEST_PATCHES.filter(({ object, name, method }) => object[name] === method);
    expect(unhooked.map(({ name }) => name)).toEqual(['createContext']);
    const before = NEST_PATCHES.map(({ object, name }) => object[name]);
    await bootCopyIn(copy);
    const changed = NEST_PATCHES.filter(({ object, name }, index) => object[name] !== before[index]);
    expect(changed.map(({ name }) => name)).toEqual([]);
  });
});
