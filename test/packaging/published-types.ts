// Compares the published types with the built code, and finds the types that a user's declarations could not name.
// `smoke.matrix.spec.ts` runs it on the tarball.
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import ts from 'typescript';

import { ENTRY_POINTS, NAME, type PackedLibrary, type Project } from './packed-library.js';

/** Each export has an inferred type, which `declaration: true` must write down. */
const PROGRAM = `
  ${ENTRY_POINTS.map((name) => `import '${name}';`).join('\n')}
  import { Locked, type ApplicationEvent, type Clock, type LockService, type ScheduledJobs, type StoreAddress, type StoresAt } from '${NAME}';
  import { transactionAdapterConformance } from '${NAME}/testing';
  import { LeasedRow } from '${NAME}/typeorm';

  export const ticks = async (jobs: ScheduledJobs) => (await jobs.history('reminders')).unresolvedTicks;
  export const warnings = (events: ApplicationEvent[]) => events.filter((event) => event.type === 'warning');
  export const fences = (locks: LockService) => locks.fences;
  export const withLock = (locks: LockService) => locks.withLock.bind(locks);
  export const copy = (address: StoreAddress) => address.kind === 'redis' && address.place;
  export const reports = (stores: StoresAt) => stores.inspect?.({ keeps: 'locks' });
  export const timer = (clock: Clock) => clock.schedule(1, () => undefined);
  export const cases = () => transactionAdapterConformance.map((one) => one);

  export class Worker {
    @Locked('invoices')
    async send(job: LeasedRow<{ id: number }>) {
      return job.row.id;
    }
  }
`;

export function describePublishedTypes(library: () => PackedLibrary): void {
  describe('its types', () => {
    let project: Project;
    let program: ts.Program;
    let types: PublishedTypes;

    beforeAll(() => {
      project = library().project();
      const file = join(project.folder, 'worker.mts');
      writeFileSync(file, PROGRAM);
      program = ts.createProgram([file], {
        module: ts.ModuleKind.NodeNext,
        target: ts.ScriptTarget.ES2022,
        types: [],
        strict: true,
        declaration: true,
        experimentalDecorators: true,
        emitDecoratorMetadata: true,
      });
      types = new PublishedTypes(program, program.getSourceFile(file)!);
    });

    it('declare exactly the values that the code exports', () => {
      const { output } = project.run(`
        const ADDED_BY_NODE = ['default', 'module.exports'];
        const values = {};
        for (const name of ${JSON.stringify(ENTRY_POINTS)})
          values[name] = Object.keys(await import(name)).filter((key) => !ADDED_BY_NODE.includes(key)).sort();
        console.log(JSON.stringify(values));
      `);
      expect(types.values()).toEqual(JSON.parse(output));
    });

    it("lead to no type that a user's declaration could not name", () => {
      const { visited, unnameable } = types.walk();
      expect(visited).toBeGreaterThan(1_000);
      expect(unnameable).toEqual([]);
    });

    it('let a program with inferred types write its declarations, and load as an ES module', () => {
      const file = program.getSourceFile(program.getRootFileNames()[0]!);
      const errors = [...program.getSemanticDiagnostics(file), ...program.emit(file).diagnostics];
      expect(errors.map(({ messageText }) => ts.flattenDiagnosticMessageText(messageText, ' '))).toEqual([]);
      expect(project.run("import 'reflect-metadata'; await import('./worker.mjs');")).toEqual({
        status: 0,
        output: '',
      });
    });
  });
}

/** A type, and an expression that leads to it. */
type Use = readonly [type: ts.Type, path: string];

class PublishedTypes {
  readonly #checker: ts.TypeChecker;
  readonly #exports: ReadonlyMap<string, readonly ts.Symbol[]>;
  readonly #public: ReadonlySet<ts.Symbol>;
  /** What one declaration file exports for another. TypeScript would name it by a path that the package does not export. */
  readonly #shared: ReadonlySet<ts.Symbol>;

  /** @param main begins with an import of each entry point */
  constructor(program: ts.Program, main: ts.SourceFile) {
    const checker = (this.#checker = program.getTypeChecker());
    const exportsOf = (node: ts.Node) => checker.getExportsOfModule(checker.getSymbolAtLocation(node)!);
    const imports = main.statements.filter(ts.isImportDeclaration);
    this.#exports = new Map(ENTRY_POINTS.map((name, i) => [name, exportsOf(imports[i]!.moduleSpecifier)]));
    const targetsOf = (symbols: ts.Symbol[]) => new Set(symbols.map((symbol) => this.#targetOf(symbol)));
    this.#public = targetsOf([...this.#exports.values()].flat());
    this.#shared = targetsOf(program.getSourceFiles().filter(isOurs).flatMap(exportsOf));
  }

  /** The names that a program may use as values, by entry point. */
  values(): Record<string, string[]> {
    const isValue = (symbol: ts.Symbol) =>
      this.#targetOf(symbol).flags & ts.SymbolFlags.Value &&
      !symbol.declarations?.some(ts.isTypeOnlyImportOrExportDeclaration);
    const namesOf = (symbols: readonly ts.Symbol[]) => symbols.filter(isValue).map(({ name }) => name);
    return Object.fromEntries([...this.#exports].map(([name, symbols]) => [name, namesOf(symbols).sort()]));
  }

  /** Follows the members, parameters, results and type arguments of all public names. */
  walk(): { visited: number; unnameable: string[] } {
    const checker = this.#checker;
    const paths = new Map<ts.Type, string>();
    for (const symbol of this.#public) {
      if (symbol.flags & ts.SymbolFlags.Value) paths.set(checker.getTypeOfSymbol(symbol), symbol.name);
      if (symbol.flags & ts.SymbolFlags.Type) paths.set(checker.getDeclaredTypeOfSymbol(symbol), symbol.name);
    }
    const unnameable = new Map<ts.Symbol, string>();
    for (const [type, path] of paths) {
      const hidden = this.#hiddenNameOf(type);
      if (!hidden) {
        for (const [part, step] of this.#partsOf(type)) if (!paths.has(part)) paths.set(part, path + step);
      } else if (!unnameable.has(hidden)) unnameable.set(hidden, `${hidden.name}, through ${path}`);
    }
    return { visited: paths.size, unnameable: [...unnameable.values()] };
  }

  /** TypeScript writes out an alias that no file exports. It must import an interface, a class, or any other alias. */
  #hiddenNameOf({ aliasSymbol, symbol }: ts.Type): ts.Symbol | undefined {
    if (aliasSymbol && this.#shared.has(aliasSymbol))
      return this.#public.has(aliasSymbol) ? undefined : aliasSymbol;
    const isNamed = symbol?.flags & (ts.SymbolFlags.Interface | ts.SymbolFlags.Class | ts.SymbolFlags.Enum);
    return isNamed && isDeclaredByUs(symbol) && !this.#public.has(symbol) ? symbol : undefined;
  }

  #partsOf(type: ts.Type): Use[] {
    const checker = this.#checker;
    const { objectFlags = 0, target } = type as Partial<ts.TypeReference>;
    const isReference = type.flags & ts.TypeFlags.Object && objectFlags & ts.ObjectFlags.Reference;
    const typeArguments = isReference ? checker.getTypeArguments(type as ts.TypeReference) : [];
    const parts = [...typeArguments, ...(type.aliasTypeArguments ?? [])].map((one): Use => [one, '<>']);
    if (type.isUnionOrIntersection()) return [...parts, ...type.types.map((one): Use => [one, ''])];
    // The members of a generic class or interface are visited once, with its type parameters.
    if (!(type.flags & ts.TypeFlags.Object) || (isReference && target !== type)) return parts;
    const members = type.getProperties().filter((one) => isDeclaredByUs(one));
    // A declaration refers to a class by `typeof`, and never writes out its constructor.
    const signatures = type.getCallSignatures().filter((one) => one.declaration && isOurs(one.declaration));
    return [
      ...parts,
      ...members.map((one): Use => [checker.getTypeOfSymbol(one), `.${one.name}`]),
      ...checker.getIndexInfosOfType(type).map((index): Use => [index.type, '[]']),
      ...signatures.flatMap((signature): Use[] => [
        [signature.getReturnType(), '()'],
        ...signature.parameters.map((one): Use => [checker.getTypeOfSymbol(one), `(${one.name})`]),
      ]),
    ];
  }

  #targetOf(symbol: ts.Symbol): ts.Symbol {
    return symbol.flags & ts.SymbolFlags.Alias ? this.#checker.getAliasedSymbol(symbol) : symbol;
  }
}

const isOurs = (node: ts.Node): boolean => node.getSourceFile().fileName.includes(`/node_modules/${NAME}/`);
const isDeclaredByUs = ({ declarations = [] }: ts.Symbol): boolean => declarations.some(isOurs);
