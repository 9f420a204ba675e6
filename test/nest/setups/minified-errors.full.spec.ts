import { createRequire } from 'node:module';
import { join } from 'node:path';
import { compileFunction } from 'node:vm';

import { build, stop } from 'esbuild';
import * as library from 'nestjs-distributed-lock';

afterAll(() => stop());

it('keeps the name of each error class in a minified bundle', async () => {
  const names = Object.entries(library)
    .filter(([, value]) => Object.prototype.isPrototypeOf.call(library.LockError, value))
    .map(([, type]) => (type as { name: string }).name);
  const { outputFiles } = await build({
    stdin: {
      contents: "export * from './core/index.ts'; export * from './idempotency/index.ts';",
      resolveDir: join(import.meta.dirname, '../../../libs/distributed-lock/src'),
    },
    define: { 'import.meta.url': JSON.stringify(import.meta.url) },
    bundle: true,
    minify: true,
    write: false,
    platform: 'node',
    logLevel: 'error',
  });
  const module = { exports: {} as Record<string, new (message: string, details: object) => Error> };
  compileFunction(outputFiles[0]!.text, ['module', 'require']).call(
    undefined,
    module,
    createRequire(import.meta.url),
  );
  expect(names).toContain('IdempotencyKeyReusedError');
  expect(names.map((name) => new module.exports[name]!('', {}).name)).toEqual(names);
});
