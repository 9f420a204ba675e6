// The other checks use the types of a newer Node, which hide calls that fail on the oldest one in `engines`.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import ts from 'typescript';

import { installPinned } from '../support/pinned-packages.js';

const REPOSITORY = join(import.meta.dirname, '../..');
const SOURCES = join(REPOSITORY, 'libs/distributed-lock/src');
const OLDEST_NODE = '18.18';
const ITS_TYPES = { '@types/node': `${OLDEST_NODE}.14` };

/** What Node 18.18 has beyond ES2022 and its types. Before you add a name, try it on that Node. */
const MISSING_TYPES = `
  interface ReadonlyArray<T> {
    findLast<S extends T>(test: (value: T, index: number) => value is S): S | undefined;
    findLast(test: (value: T, index: number) => unknown): T | undefined;
    findLastIndex(test: (value: T, index: number) => unknown): number;
  }
  interface Array<T> extends Pick<ReadonlyArray<T>, 'findLast' | 'findLastIndex'> {}
  interface DOMException extends Error { readonly code: number }
  declare var DOMException: { new (message?: string, name?: string): DOMException; prototype: DOMException };
  declare namespace NodeJS { interface Process { noDeprecation?: boolean } }
  // Only after a test for it: Node 20.12 has added it.
  declare module 'crypto' { const hash: ((algorithm: string, data: string, encoding: string) => string) | undefined; }
  // The types are older than the generic Uint8Array of TypeScript 5.7.
  interface Buffer {
    slice(start?: number, end?: number): Buffer & Uint8Array<ArrayBuffer>;
  }
`;

const ABORT_SIGNAL = /timeout\(milliseconds: number\): AbortSignal;/;

const TOO_NEW = [
  '[1].toReversed();',
  '[1].with(0, 2);',
  "'text'.isWellFormed();",
  'Object.groupBy([1], String);',
  'Promise.withResolvers();',
  'new Set([1]).union(new Set([2]));',
  '[1].values().toArray();',
  'crypto.randomUUID();',
  "URL.parse('redis:');",
  "process.getBuiltinModule('fs');",
  "export { styleText } from 'node:util';",
];

describe(`with only the built-ins of Node ${OLDEST_NODE}`, () => {
  const samples = TOO_NEW.map((code, i) => [join(SOURCES, `too-new-${i}.ts`), code] as const);
  let program: ts.Program;
  let sources: readonly string[];

  function errorsIn(path: string): string[] {
    return program.getSemanticDiagnostics(program.getSourceFile(path)).map((error) =>
      ts.formatDiagnostic(error, {
        getCanonicalFileName: String,
        getCurrentDirectory: () => SOURCES,
        getNewLine: () => '\n',
      }),
    );
  }

  beforeAll(() => {
    const { fileNames, options } = ts.getParsedCommandLineOfConfigFile(
      join(SOURCES, '../tsconfig.lib.json'),
      {
        noEmit: true,
        lib: ['lib.es2022.d.ts'],
        typeRoots: [join(installPinned('oldest-node', ITS_TYPES), 'node_modules/@types')],
      },
      { ...ts.sys, onUnRecoverableConfigFileDiagnostic: () => undefined },
    )!;
    const added = new Map([[join(SOURCES, 'missing-types.d.ts'), MISSING_TYPES], ...samples]);
    const host = ts.createCompilerHost(options);
    // The types keep AbortSignal in an object literal, to which no declaration can add. Node 18.17 has added any().
    host.readFile = (path) =>
      added.get(path) ??
      ts.sys.readFile(path)?.replace(ABORT_SIGNAL, '$& any(signals: AbortSignal[]): AbortSignal;');
    sources = fileNames;
    program = ts.createProgram([...fileNames, ...added.keys()], options, host);
  });

  it('which is the oldest that the package promises', () => {
    const { engines } = JSON.parse(readFileSync(join(REPOSITORY, 'package.json'), 'utf8'));
    expect(engines.node).toBe(`>=${OLDEST_NODE}`);
  });

  it('the library compiles', () => {
    expect(sources.length).toBeGreaterThan(100);
    expect(sources.flatMap(errorsIn)).toEqual([]);
  });

  it.each(samples.map(([path, code]) => [code, path]))('%s does not', (_, path) => {
    expect(errorsIn(path)).toEqual([
      expect.stringMatching(/does not exist|Cannot find name|no exported member/),
    ]);
  });
});
