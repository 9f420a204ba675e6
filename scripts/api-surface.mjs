// node scripts/api-surface.mjs [--record] [CHECKOUT]: prints all that a program can name: exports, members, options and their
// literal values. With --record, it adds them to test/compatibility/api.txt instead. A test fails if a name of that file is gone.
import { readFileSync, writeFileSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import ts from 'typescript';

/** Deep enough for `DistributedLockModule.forRoot(0).idempotency.defaults.onCrash`. */
const DEPTH = 5;
const HIDDEN = ts.ModifierFlags.NonPublicAccessibilityModifier;

const RELEASED = join(import.meta.dirname, '../test/compatibility/api.txt');

const { values, positionals } = parseArgs({
  options: { record: { type: 'boolean' } },
  allowPositionals: true,
});
const checkout = resolve(positionals[0] ?? dirname(import.meta.dirname));
const { config } = ts.readConfigFile(join(checkout, 'tsconfig.json'), ts.sys.readFile);
const { options } = ts.convertCompilerOptionsFromJson(
  { ...config.compilerOptions, types: ['node'] },
  checkout,
);
const entries = Object.entries(options.paths ?? {}).map(([name, [file = '']]) => ({
  name,
  file: join(checkout, file),
}));
const program = ts.createProgram(
  entries.map(({ file }) => file),
  options,
);
const checker = program.getTypeChecker();
/** @type {Map<string, Set<string>>} */
const report = new Map();

for (const { name, file } of entries) {
  const module = /** @type {ts.Symbol} */ (
    checker.getSymbolAtLocation(/** @type {ts.Node} */ (program.getSourceFile(file)))
  );
  const entry = name.replace(/^[^/]+/, '.');
  for (const exported of checker.getExportsOfModule(module)) {
    const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    const path = `${entry} ${exported.name}`;
    const isValue =
      symbol.flags & ts.SymbolFlags.Value &&
      !exported.declarations?.some(ts.isTypeOnlyImportOrExportDeclaration);
    if (isValue) {
      add(path, '<value>');
      describe(path, checker.getTypeOfSymbol(symbol), DEPTH);
    }
    if (symbol.flags & ts.SymbolFlags.Type) {
      add(path, '<type>');
      describe(path, checker.getDeclaredTypeOfSymbol(symbol), DEPTH);
    }
  }
}
if (values.record) {
  for (const line of readFileSync(RELEASED, 'utf8').trim().split('\n')) {
    const [path = '', names = ''] = line.split(': ');
    for (const name of names.split(' ')) add(path, name);
  }
}
const lines = [...report].map(([path, names]) => `${path}: ${[...names].sort().join(' ')}`).sort();
if (values.record) writeFileSync(RELEASED, `${lines.join('\n')}\n`);
else console.log(lines.join('\n'));

/** @param {string} path @param {string} name */
function add(path, name) {
  report.set(path, (report.get(path) ?? new Set()).add(name));
}

/** @param {string} path @param {ts.Type} type @param {number} depth */
function describe(path, type, depth) {
  if (type.isUnion()) return type.types.forEach((each) => describe(path, each, depth));
  if (type.isStringLiteral()) return add(path, `'${type.value.replaceAll(' ', '_')}'`);
  // An argument that takes any string also takes each value that it took before.
  if (type.flags & ts.TypeFlags.String && path.endsWith(')')) return add(path, '<string>');
  const members = checker.getPropertiesOfType(checker.getApparentType(type)).filter(isOursAndPublic);
  // Classes and ports have lines under their own names.
  const isService = members.some(({ flags }) => flags & ts.SymbolFlags.Method);
  if (depth === 0 || (isService && depth < DEPTH)) return;
  for (const member of members) {
    add(path, member.name);
    describe(`${path}.${member.name}`, checker.getTypeOfSymbol(member), depth - 1);
  }
  if (depth < DEPTH - 1) return;
  for (const { parameters, declaration } of [...type.getCallSignatures(), ...type.getConstructSignatures()]) {
    if (!declaration || !isPublic(declaration)) continue;
    parameters.forEach((parameter, i) => {
      add(path, `(${i})`);
      describe(`${path}(${i})`, checker.getTypeOfSymbol(parameter), depth - 1);
    });
  }
}

/** @param {ts.Symbol} member */
function isOursAndPublic({ name, declarations = [] }) {
  return !/^(#|__)/.test(name) && declarations.some(isPublic);
}

/** @param {ts.Declaration} declaration */
function isPublic(declaration) {
  return (
    !declaration.getSourceFile().fileName.includes('/node_modules/') &&
    !(ts.getCombinedModifierFlags(declaration) & HIDDEN) &&
    !ts.getJSDocTags(declaration).some(({ tagName }) => tagName.text === 'internal')
  );
}
