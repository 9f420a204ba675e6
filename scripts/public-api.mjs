// Lists the public names of each entry point, for docs/public-api.txt and for the checks of docstrings.
// A name in there is a promise to users; a change of the file is a decision, not a side effect.
import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import ts from 'typescript';

const REPOSITORY = dirname(import.meta.dirname);
const LIBRARY = join(REPOSITORY, 'libs/distributed-lock');

/**
 * A name, with the places where it is declared.
 *
 * @typedef {{ kind: 'type' | 'value', name: string, declarations: readonly ts.Declaration[] }} PublicName
 */

/** @returns {string} one paragraph per entry point, one line per name: types, then values */
export function publicApi() {
  return publicNames()
    .map(({ entryPoint, names }) => {
      const lines = names.map(({ kind, name }) => `  ${kind} ${name}\n`);
      return `${entryPoint}\n${lines.sort().join('')}`;
    })
    .join('\n');
}

/** @type {ts.Program | undefined} */
let compiled;

/** @returns {{ entryPoint: string, names: PublicName[] }[]} */
export function publicNames() {
  const program = libraryProgram();
  return entryPoints().map(([entryPoint, file]) => ({ entryPoint, names: namesOf(program, file) }));
}

/** @returns {ts.Program} */
export function libraryProgram() {
  const config = ts.getParsedCommandLineOfConfigFile(join(LIBRARY, 'tsconfig.lib.json'), {}, onDisk());
  if (!config) throw new Error('tsconfig.lib.json cannot be read.');
  return (compiled ??= ts.createProgram(config.fileNames, config.options));
}

const onDisk = () => ({
  ...ts.sys,
  /** @param {ts.Diagnostic} diagnostic @returns {never} */
  onUnRecoverableConfigFileDiagnostic: (diagnostic) => {
    throw new Error(ts.flattenDiagnosticMessageText(diagnostic.messageText, '\n'));
  },
});

/** @returns {[name: string, file: string][]} */
function entryPoints() {
  const { compilerOptions } = /** @type {{ compilerOptions: { paths: Record<string, [string]> } }} */ (
    JSON.parse(readFileSync(join(REPOSITORY, 'tsconfig.json'), 'utf8'))
  );
  return Object.entries(compilerOptions.paths).map(([name, [source]]) => [name, join(REPOSITORY, source)]);
}

/**
 * @param {ts.Program} program
 * @param {string} file
 * @returns {PublicName[]}
 */
function namesOf(program, file) {
  const checker = program.getTypeChecker();
  const source = program.getSourceFile(file);
  const module = source && checker.getSymbolAtLocation(source);
  if (!module) throw new Error(`${file} exports nothing.`);
  return checker.getExportsOfModule(module).map((symbol) => {
    const meant = symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;
    const isValue = meant.flags & ts.SymbolFlags.Value && !isTypeOnly(symbol);
    return {
      kind: isValue ? 'value' : 'type',
      name: symbol.name,
      declarations: meant.declarations ?? [],
    };
  });
}

/** @param {ts.Symbol} symbol */
const isTypeOnly = (symbol) =>
  (symbol.declarations ?? []).some((declaration) => ts.isTypeOnlyImportOrExportDeclaration(declaration));
