/* What an editor shows in a project that has the packed library installed. `smoke.matrix.spec.ts` uses it. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import ts from 'typescript';

import { NAME, type Project } from './packed-library.js';

export interface OpenFile {
  /** The errors in the file, and in the library's declarations. */
  readonly errors: readonly string[];
  /** The members that are offered after `text`, which ends with a dot. */
  completionsAfter(text: string): string[];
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
  return {
    errors: ours
      .flatMap((path) => [...service.getSyntacticDiagnostics(path), ...service.getSemanticDiagnostics(path)])
      .map(({ messageText }) => ts.flattenDiagnosticMessageText(messageText, '\n')),
    completionsAfter(text) {
      const offered = service.getCompletionsAtPosition(file, code.indexOf(text) + text.length, {});
      return (offered?.entries ?? []).map(({ name }) => name);
    },
  };
}
