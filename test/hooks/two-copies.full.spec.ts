import { join } from 'node:path';

import { LAST_RELEASE, REPOSITORY, sourcesOf } from '../compatibility/releases.js';

/** The hooks that the last release does not have. */
const NEW_HOOKS: string[] = [];

/** Boots an application that needs each hook in Nest's classes, except the one for message handlers. */
async function bootCopyIn(root: string): Promise<void> {
  const { Controller } = await import('@nestjs/common');
  const { ScheduleModule } = await import('@nestjs/schedule');
  const { Test } = await import('@nestjs/testing');
  const { DistributedLockModule } = await import(join(root, 'libs/distributed-lock/src/index.ts'));
  const { LockTesting } = await import(join(root, 'libs/distributed-lock/src/testing/index.ts'));
  LockTesting.install();
  await LockTesting.uninstall();

  @Controller()
  class Payments {}

  const options = { store: 'memory:', idempotentRoutes: true, httpExceptions: true };
  const imports = [DistributedLockModule.forRoot(options), ScheduleModule.forRoot()];
  const app = await Test.createTestingModule({ imports, controllers: [Payments] }).compile();
  await (await app.init()).close();
}

describe(`This version and ${LAST_RELEASE} in one process`, () => {
  it.each(['older', 'newer'])('wrap Nest once, if the %s copy boots first', async (first) => {
    jest.resetModules();
    const roots = [sourcesOf(LAST_RELEASE), REPOSITORY];
    if (first === 'newer') roots.reverse();
    const { NEST_PATCHES } = await import('./patches.js');
    const methods = () => NEST_PATCHES.map(({ object, name }) => object[name]);

    await bootCopyIn(roots[0]!);
    const added = first === 'older' ? NEW_HOOKS : [];
    const unhooked = NEST_PATCHES.filter(({ object, name, method }) => object[name] === method);
    expect(unhooked.map(({ name }) => name)).toEqual(['createContext', ...added]);
    const before = methods();
    await bootCopyIn(roots[1]!);
    const changed = NEST_PATCHES.filter(({ object, name }, index) => object[name] !== before[index]);
    expect(changed.map(({ name }) => name)).toEqual(added);
  });
});
