// An editor shows these examples, so each must boot under the README's options. The boot also logs the audit.
import { compileFunction } from 'node:vm';

import { Controller, type DynamicModule, Injectable, Module, type Type } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DistributedLockModule } from 'nestjs-distributed-lock';
import { createLockTables, DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import ts from 'typescript';

import { describeOnDatabases } from '../support/databases.js';
import { Opened } from '../support/opened.js';
import { FOR_ROOT, VARIABLES } from '../support/readme.js';
import { docstringExamples } from './docstring-examples.js';

const OURS =
  /@ (?:Locked|Idempotent|SkipIdempotency|Leading|AcceptFencingToken|FencedBy|LockTokenColumn|Unfenced)\(/;
const EXAMPLES = docstringExamples().filter(({ code }) => OURS.test(code) && !code.includes('LockTesting'));

/** Only the example of `@Leading` runs at boot. */
const feed = {
  next: ({ signal }: { signal: AbortSignal }) =>
    new Promise((resolve) => signal.addEventListener('abort', resolve)),
};

function classesOf(code: string): Type[] {
  const compilerOptions = {
    module: ts.ModuleKind.CommonJS,
    target: ts.ScriptTarget.ES2022,
    experimentalDecorators: true,
    emitDecoratorMetadata: true,
  };
  const source = code.replace(/\bclass (?=[A-Z])/g, '@Injectable() export class ');
  const { outputText } = ts.transpileModule(source, { compilerOptions });
  const load = (name: string) =>
    name.endsWith('example-application.js') ? { feed } : jest.requireActual(name);
  const exported = {};
  // eslint-disable-next-line @typescript-eslint/no-implied-eval -- the code is that of our own docstrings
  new Function('require', 'exports', 'Injectable', outputText)(load, exported, Injectable);
  return Object.values(exported);
}

describeOnDatabases(['postgres'], "The decorators' examples", (start) => {
  const opened = new Opened();

  it('are found', () => expect(EXAMPLES.length).toBeGreaterThanOrEqual(12));

  it.each(EXAMPLES)('boot without a warning: $path:$line', async ({ code }) => {
    const database = opened.server(await start());
    await createLockTables(await database.connect());
    const classes = classesOf(code);
    const isController = /@ (?:Post|\w+Pattern)\(/.test(code);
    if (isController) classes.forEach((type) => Controller()(type));
    const entities = code.includes('@ Entity(') ? classes : [];
    const env = { ...VARIABLES, LOCK_STORE: database.place };
    const forRoot = compileFunction(`return [${FOR_ROOT}]`, ['DistributedLockModule', 'process']);

    @Module({
      imports: [
        TypeOrmModule.forRoot({ type: 'postgres', url: database.place, entities, synchronize: true }),
        ...(forRoot(DistributedLockModule, { env }) as DynamicModule[]),
        DistributedLockTypeOrmModule.forRoot(),
      ],
      [isController ? 'controllers' : 'providers']: classes,
    })
    class App {}
    const log: unknown[] = [];
    const note = (line: unknown) => void log.push(line);
    const app = await NestFactory.create(App, {
      logger: { log() {}, warn: note, error: note },
      abortOnError: false,
    });
    opened.atEnd(() => app.close());
    await app.init();

    expect(log).toEqual([]);
  });
});
