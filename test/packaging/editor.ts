/* What an editor shows in a project that has the packed library installed. `smoke.matrix.spec.ts` uses it. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import ts from 'typescript';

import { NAME, type Project } from './packed-library.js';

export interface OpenFile {
  /** The errors in the file, and in the library's declarations. */
  readonly errors: readonly string[];
  /** The names that are struck through. */
  readonly deprecated: readonly string[];
  /** The members that are offered after `text`, which ends with a dot. */
  completionsAfter(text: string): Completions;
}

interface Completions {
  readonly current: string[];
  readonly deprecated: string[];
  /** Whether the list shows all deprecated members below the others. */
  readonly deprecatedAreLast: boolean;
}

/** Opens `code` in the TypeScript language service, with the strictest options. */
export function openInEditor({ folder }: Project, code: string): OpenFile {
  const file = join(folder, 'main.mts');
  writeFileSync(file, code);
  const service = ts.createLanguageService({
    ...ts.sys,
    useCaseSensitiveFileNames: () => ts.sys.useCaseSensitiveFileNames,
    getCurrentDirectory: () => folder,
    getScriptFileNames: () => [file],
    getScriptVersion: () => '1',
    getScriptSnapshot: (path) => ts.ScriptSnapshot.fromString(ts.sys.readFile(path) ?? ''),
    getDefaultLibFileName: ts.getDefaultLibFilePath,
    getCompilationSettings: () => ({
      module: ts.ModuleKind.NodeNext,
      lib: ['lib.es2023.d.ts', 'lib.esnext.disposable.d.ts'],
      types: ['node'],
      strict: true,
      noUncheckedIndexedAccess: true,
      noPropertyAccessFromIndexSignature: true,
    }),
  });
  const ours = (service.getProgram()?.getSourceFiles() ?? [])
    .map(({ fileName }) => fileName)
    .filter((path) => path === file || path.includes(`/node_modules/${NAME}/`));
  const struck = service.getSuggestionDiagnostics(file).filter(({ reportsDeprecated }) => reportsDeprecated);
  return {
    errors: ours
      .flatMap((path) => [...service.getSyntacticDiagnostics(path), ...service.getSemanticDiagnostics(path)])
      .map(({ messageText }) => ts.flattenDiagnosticMessageText(messageText, '\n')),
    deprecated: [...new Set(struck.map(({ start, length }) => code.slice(start, start + length)))],
    completionsAfter(text) {
      const offered = service.getCompletionsAtPosition(file, code.indexOf(text) + text.length, {});
      const entries = offered?.entries ?? [];
      const deprecated = entries.filter(({ kindModifiers }) => kindModifiers?.includes('deprecated'));
      const current = entries.filter((entry) => !deprecated.includes(entry));
      return {
        current: current.map(({ name }) => name),
        deprecated: deprecated.map(({ name }) => name),
        deprecatedAreLast: deprecated.every((last) =>
          current.every(({ sortText }) => sortText < last.sortText),
        ),
      };
    },
  };
}
