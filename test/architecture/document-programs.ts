// Compiles and loads the code of documents.
import { dirname, join } from 'node:path';
import ts from 'typescript';
import { type CodeBlock, filesBefore, stepsOf } from './document-code.js';
import { REPOSITORY } from './repository-files.js';

/**
 * Compiler options for the examples in the docs. Their entities have fields without initialisers, and their functions
 * have unused parameters.
 */
const OPTIONS: ts.CompilerOptions = {
  noEmit: true,
  strictPropertyInitialization: false,
  types: ['node', 'jest'],
};

const LOADED: ts.CompilerOptions = {
  module: ts.ModuleKind.CommonJS,
  target: ts.ScriptTarget.ES2022,
  experimentalDecorators: true,
  emitDecoratorMetadata: true,
  useDefineForClassFields: false,
};

/**
 * False for the ADRs, which show only fragments of code. False for the Prisma recipe too: it needs a generated client, so
 * orm-recipes.full.spec.ts compiles and runs it. prisma-8-recipe.full.spec.ts does so for Prisma 8.
 */
export const hasWholeFiles = (page: string): boolean =>
  !page.startsWith('docs/adr/') && !page.startsWith('docs/fencing/prisma');

interface DocumentFile {
  /** Its path among the compiled files. */
  readonly file: string;
  readonly document: string;
  readonly line: number;
  readonly code: string;
}

/** The files of each step of a page. */
export function filesOf(document: string, root = REPOSITORY): DocumentFile[] {
  return stepsOf(document, filesBefore(document, root), root).flatMap((step, i) =>
    step.map(({ name, code, line }) => ({ file: join(document, String(i), name), document, line, code })),
  );
}

/** Vitest is not installed here. The pages use only those members of its global that Jest has too. */
const VITEST_GLOBAL = 'declare const vi: typeof jest;';

/** Each error begins with its document and line. */
export function compilerErrorsIn(files: readonly DocumentFile[]): string[] {
  const places = new Map(files.map((one) => [join(REPOSITORY, '.documents', one.file), one]));
  const program = programOf(
    new Map([...places].map(([path, { code }]) => [path, `${code}\n${VITEST_GLOBAL}\nexport {};\n`])),
  );
  const errors = [...places.keys()]
    .flatMap((file) => ts.getPreEmitDiagnostics(program, program.getSourceFile(file)))
    .map(({ file, start = 0, messageText }) => {
      const place = places.get(file?.fileName ?? '');
      const line = (place?.line ?? 0) + (file?.getLineAndCharacterOfPosition(start).line ?? 0) + 1;
      return `${place?.document}:${line} ${ts.flattenDiagnosticMessageText(messageText, '\n')}`;
    });
  return [...new Set(errors)];
}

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
export function loadAll(blocks: readonly CodeBlock[], others: readonly CodeBlock[] = []): void {
  const load = loaderOf(blocks);
  for (const block of blocks)
    if (!others.includes(block) && !block.name.endsWith('/main.ts')) load(block.name);
}

const ignore = (): void => undefined;
const NO_TESTS = { it: ignore, beforeAll: ignore, beforeEach: ignore, afterEach: ignore };

/**
 * Returns a function that executes the block with a name once, and returns its exports.
 *
 * @param globals what the blocks see in the place of these globals. By default, their tests are ignored
 */
export function loaderOf(blocks: readonly Pick<CodeBlock, 'name' | 'code'>[], globals: object = NO_TESTS) {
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
    // eslint-disable-next-line @typescript-eslint/no-implied-eval -- the code is that of our own documents
    const run = new Function('require', 'exports', ...Object.keys(globals), outputText);
    run((other: string) => load(path, other), exported, ...Object.values(globals));
    return exported;
  };
  return <Exports = unknown>(name: string) => load('.', `./${name}`) as Exports;
}
