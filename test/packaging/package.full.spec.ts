import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { describePeerRanges } from './peer-ranges.js';
import { describeReadmeBook } from './readme-book.js';
import { installTools } from './new-project.js';
import { minifiedApplication } from './minified-application.js';
import { ENTRY_POINTS, NAME, packLibrary, run, type PackedLibrary, type Project } from './packed-library.js';

/** For an installation, or the build: seconds, and minutes on a busy machine. */
jest.setTimeout(600_000);

describe('the published package', () => {
  let library: PackedLibrary;
  let tools: string;

  beforeAll(() => {
    library = packLibrary();
    tools = join(library.folder, 'tools');
    installTools(tools);
  });

  afterAll(() => library.remove());

  it('passes publint without a warning', () => {
    const lint = `
      import { publint } from 'publint';
      const { messages } = await publint({ pkgDir: ${JSON.stringify(library.source)}, strict: true, level: 'warning' });
      console.log(JSON.stringify(messages));
    `;
    expect(JSON.parse(library.project().run(lint).output)).toEqual([]);
  });

  it('has a manifest without development scripts and dependencies', () => {
    const manifest = JSON.parse(readFileSync(join(library.source, 'package.json'), 'utf8'));
    expect([manifest.name, manifest.scripts, manifest.devDependencies]).toEqual([NAME, undefined, undefined]);
  });

  it('has types for each entry point, however a project finds them', () => {
    const check = `
      import { readFileSync } from 'node:fs';
      import { checkPackage, createPackageFromTarballData } from '@arethetypeswrong/core';
      const tarball = readFileSync(${JSON.stringify(library.tarball)});
      const { entrypoints, problems } = await checkPackage(createPackageFromTarballData(tarball));
      console.log(JSON.stringify({ checked: Object.keys(entrypoints), problems }));
    `;
    const { checked, problems } = JSON.parse(
      run(process.execPath, ['--input-type=module', '-e', check], tools),
    );
    expect(checked).toEqual([...ENTRY_POINTS.map((name) => name.replace(NAME, '.')), './package.json']);
    expect(problems).toEqual([]);
  });

  it('has a second copy of what imports NestJS, for older versions of Node, and both find the same locks', () => {
    const compare = `
      import { createRequire } from 'node:module';
      const require = createRequire(import.meta.url);
      const one = require('./node_modules/${NAME}/dist/index.cjs');
      const two = await import('./node_modules/${NAME}/dist/index.js');
      const locks = new one.LockService({ stores: { default: one.memoryStore() } });
      const seen = await locks.withLock('invoice:1', {}, async (lease) => two.currentLease() === lease);
      const key = two.lockKey('invoice:<id>');
      const label = await locks.withLock(key({ id: 7 }), {}, async (lease) => lease.key);
      await locks.close();
      const copies = { ofLocked: one.Locked === two.Locked ? 1 : 2, ofLease: one.Lease === two.Lease ? 1 : 2 };
      console.log(JSON.stringify({ copies, seen, label }));
    `;
    const { output } = library.project().run(compare);
    expect(JSON.parse(output)).toEqual({
      copies: { ofLocked: 2, ofLease: 1 },
      seen: true,
      label: 'invoice:7',
    });
  });

  it.each([
    ['health', '@nestjs/terminus'],
    ['typeorm', 'typeorm'],
  ])('says MODULE_NOT_FOUND when ./%s is loaded without %s', (entryPoint, driver) => {
    const project = library.project([driver]);
    const { output } = project.run(`
      import { createRequire } from 'node:module';
      const require = createRequire(import.meta.url);
      try {
        require('${NAME}/${entryPoint}');
      } catch (error) {
        console.log(error.code, error.message.includes('${driver}'));
      }
    `);
    expect(output).toMatch(/^(ERR_)?MODULE_NOT_FOUND true\n$/);
  });

  describe.each(['swc', 'esbuild'] as const)('in an application that %s has minified', (minifier) => {
    function runWith(key: string): ReturnType<Project['run']> {
      const project = library.project(['ioredis', 'typeorm']);
      const code = minifiedApplication(key, minifier, project.folder);
      expect(code).not.toMatch(/settle\(invoiceId\)/);
      return project.run(code);
    }

    it('rejects a template that names a parameter, and says to use a position or a function', () => {
      const { output, status } = runWith(`'invoice:<invoiceId>'`);
      expect(output).toMatch(/settle.*<invoiceId>.*<0>.*function.*minifier/s);
      expect(output).toContain('LOCK_CONFIG_INVALID');
      expect(output).not.toContain('for 42');
      expect(status).toBe(1);
    });

    it.each([
      ['a position', `'invoice:<0>'`],
      ['a function', `(id: string) => 'invoice:' + id`],
    ])('locks the right key by %s', (_, key) => {
      expect(runWith(key).output).toBe('invoice:42 for 42\n');
    });
  });

  describePeerRanges(() => library);
  describeReadmeBook(() => library);
});
