import { dirname, join } from 'node:path';
import { Logger } from '@nestjs/common';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import ts from 'typescript';
import { docstringExamples } from './docstring-examples.js';
import { type CodeBlock, filesBefore, stepsOf } from './document-code.js';
import { documents, REPOSITORY } from './repository-files.js';

/**
 * Compiler options for the examples in the docs. Their entities have fields without initialisers, and their functions
 * have unused parameters.
 */
const OPTIONS: ts.CompilerOptions = {
  noEmit: true,
  strictPropertyInitialization: false,
  types: ['node', 'jest'],
};

describe('the code of documents and docstrings', () => {
  beforeAll(() => {
    Logger.overrideLogger(false);
    process.env['RESULT_KEYS'] = Buffer.alloc(32).toString('base64');
    jest.spyOn(LockTesting, 'setup').mockImplementation(); // it registers a hook, and the tests of documents do not run here
  });

  // Skip the ADRs, which show only fragments of code. Skip the Prisma recipe too: it needs a generated client, so
  // orm-recipes.full.spec.ts compiles and runs it. prisma-8-recipe.full.spec.ts does so for Prisma 8.
  const pages = documents.filter(
    (path) => !path.startsWith('docs/adr/') && !path.startsWith('docs/fencing/prisma'),
  );

  it.each(pages)('can be loaded: %s', (page) => {
    const before = filesBefore(page);
    for (const step of stepsOf(page, before)) loadAll(step, before);
  });

  it('compiles as it is copied', () => {
    const places = new Map<string, { readonly document: string; readonly line: number }>();
    const files = new Map<string, string>();
    for (const document of pages) {
      stepsOf(document, filesBefore(document)).forEach((step, i) => {
        for (const { name, code, line } of step) {
          const file = join(REPOSITORY, '.documents', document, String(i), name);
          files.set(file, `${code}\nexport {};\n`);
          places.set(file, { document, line });
        }
      });
    }
    for (const { path, line, code } of docstringExamples()) {
      const file = join(REPOSITORY, '.documents', `${path}.${line}.ts`);
      files.set(file, `${code}\nexport {};\n`);
      places.set(file, { document: path, line });
    }
    const program = programOf(files);
    const errors = [...files.keys()]
      .flatMap((file) => ts.getPreEmitDiagnostics(program, program.getSourceFile(file)))
      .map(({ file, start = 0, messageText }) => {
        const place = places.get(file?.fileName ?? '');
        const line = (place?.line ?? 0) + (file?.getLineAndCharacterOfPosition(start).line ?? 0) + 1;
        return `${place?.document}:${line} ${ts.flattenDiagnosticMessageText(messageText, '\n')}`;
      });
    expect([...new Set(errors)]).toEqual([]);
    expect(files.size).toBeGreaterThan(250);
  });
});

/**
 * Creates a TypeScript program from in-memory files. They can import the packages that are installed in this
 * repository.
 */
function programOf(files: ReadonlyMap<string, string>): ts.Program {
  const file = join(REPOSITORY, 'test/tsconfig.json');
  const { config } = ts.readConfigFile(file, (path) => ts.sys.readFile(path));
  const { options } = ts.parseJsonConfigFileContent(config, ts.sys, dirname(file));
  const host = ts.createCompilerHost(options);
  const { readFile, fileExists, getSourceFile, directoryExists } = host;
  host.fileExists = (name) => files.has(name) || fileExists(name);
  host.directoryExists = (name) => name.includes('/.documents') || directoryExists?.(name) === true;
  host.readFile = (name) => files.get(name) ?? readFile(name);
  host.getSourceFile = (name, target) => {
    const code = files.get(name);
    return code === undefined ? getSourceFile(name, target) : ts.createSourceFile(name, code, target);
  };
  return ts.createProgram([...files.keys()], { ...options, ...OPTIONS }, host);
}

/**
 * Executes the code blocks as modules, because decorators validate their keys when a class is loaded. Compiling alone
 * would not show that `<id>` names no parameter.
 *
 * @param others blocks that are loaded only if one of `blocks` imports them
 */
function loadAll(blocks: readonly CodeBlock[], others: readonly CodeBlock[] = []): void {
  const loaded = new Map<string, object>();
  const load = (from: string, name: string): unknown => {
    if (!name.startsWith('.')) return jest.requireActual(name);
    const path = join(dirname(from), name.replace(/\.js$/, '.ts'));
    const known = loaded.get(path);
    if (known) return known;
    const exported = {};
    loaded.set(path, exported);
    const { code = '' } = blocks.find((block) => block.name === path) ?? {};
    const { outputText } = ts.transpileModule(code, { compilerOptions: LOADED });
    // The tests that documents show are not run here.
    // eslint-disable-next-line @typescript-eslint/no-implied-eval -- the code is that of our own documents
    const run = new Function('require', 'exports', 'it', 'beforeAll', 'beforeEach', 'afterEach', outputText);
    run((other: string) => load(path, other), exported, ignore, ignore, ignore, ignore);
    return exported;
  };
  for (const block of blocks)
    if (!others.includes(block) && !block.name.endsWith('/main.ts')) load('.', `./${block.name}`);
}

const ignore = (): void => undefined;

const LOADED: ts.CompilerOptions = {
  module: ts.ModuleKind.CommonJS,
  target: ts.ScriptTarget.ES2022,
  experimentalDecorators: true,
  emitDecoratorMetadata: true,
  useDefineForClassFields: false,
};
