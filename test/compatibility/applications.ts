// The last release's demo and the application of its guide, as programs that upgrade.full.spec.ts can deploy.
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join, relative } from 'node:path';

import { stepsOf } from '../architecture/document-code.js';
import { upgradedManual } from './manual.js';
import { LAST_RELEASE, libraryOf, type Neighbour, REPOSITORY } from './releases.js';

export interface Build {
  readonly version: Neighbour;
  /** It has `main.ts` and `app.module.ts`. */
  readonly folder: string;
}

type Manual = ReturnType<typeof upgradedManual>;
type Files = (readonly [name: string, code: string])[];

const DEMO = 'apps/demo-billing/src/';

/** What `nest new` writes, with the guide's two diffs. It listens on a free port of the loopback, and prints that. */
const NEST_PROJECT = {
  'app.module.ts': `
    import { Module } from '@nestjs/common';
    import { ShopModule } from './shop/shop.module.js';

    @Module({ imports: [ShopModule] })
    export class AppModule {}`,
  'main.ts': `
    import { NestFactory } from '@nestjs/core';
    import { AppModule } from './app.module.js';

    const app = await NestFactory.create(AppModule);
    app.enableShutdownHooks();
    await app.listen(0, '127.0.0.1');
    console.log('The shop is at', await app.getUrl());`,
};

/** `audit` needs a compiled file that exports the root module. The runner compiles this one, so it names itself. */
const AUDIT = `
  export { AppModule } from './app.module.js';

  process.argv.push('audit', import.meta.filename);
  void import('../../../../libs/distributed-lock/src/operations/cli/main.js');`;

const SOURCES = {
  demo: ({ paths, read }: Manual): Files =>
    paths.filter((path) => path.startsWith(DEMO)).map((path) => [path.slice(DEMO.length), read(path)]),
  guide: ({ root }: Manual): Files => [
    ...stepsOf('docs/start/guide.md', [], root)
      .at(-1)!
      .map(({ name, code }) => [name.replace('src/', ''), code] as const),
    ...Object.entries(NEST_PROJECT),
  ],
};

/** The application as it was released, and on this version after the upgrade steps. The latter also has `audit.ts`. */
export function buildsOf(application: keyof typeof SOURCES) {
  const library = libraryOf(LAST_RELEASE);

  function build(version: Neighbour, manual: Manual, more: Files = []): Build {
    const folder = join(REPOSITORY, '.cache/applications', application, version);
    rmSync(folder, { recursive: true, force: true });
    for (const [name, code] of [...SOURCES[application](manual), ...more]) {
      const file = join(folder, name);
      const sourceOf = (entryPoint: string) =>
        version === 'present'
          ? entryPoint
          : relative(dirname(file), join(library.root, library.paths[entryPoint]![0]));
      mkdirSync(dirname(file), { recursive: true });
      writeFileSync(file, code.replace(/(?<=from ')nestjs-distributed-lock[^']*/g, sourceOf));
    }
    rmSync(manual.root, { recursive: true });
    return { version, folder };
  }

  return {
    released: build(LAST_RELEASE, upgradedManual([])),
    upgraded: build('present', upgradedManual(), [['audit.ts', AUDIT]]),
  };
}
