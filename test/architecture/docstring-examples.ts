import { join, relative } from 'node:path';
import ts from 'typescript';
import { publicNames, type PublicName } from '../../scripts/public-api.mjs';
import { REPOSITORY } from './repository-files.js';

/**
 * The code after an `@example`, as an editor shows it. For TypeScript, `@Locked` in it is the next tag. So examples write `@ Locked`, and
 * indent that line deeper than the first one.
 */
export interface DocstringExample {
  readonly path: string;
  readonly line: number;
  /** With the imports that the reader can do without, all on the first line. */
  readonly code: string;
}

/** What examples use without an import, next to the public names. */
const KNOWN = {
  '@nestjs/common': ['type ArgumentsHost', 'Module', 'Param', 'Post', 'UseFilters', 'UseInterceptors'],
  '@nestjs/config': ['ConfigService'],
  '@nestjs/core': ['BaseExceptionFilter'],
  '@nestjs/microservices': ['EventPattern', 'MessagePattern'],
  '@nestjs/terminus': ['HealthCheckService'],
  '@nestjs/typeorm': ['TypeOrmModule'],
  '@opentelemetry/api': ['metrics', 'trace'],
  'prom-client': ['Registry'],
  ioredis: ['Redis'],
  typeorm: [
    'Column',
    'DataSource',
    'Entity',
    'type EntityManager',
    'type MigrationInterface',
    'PrimaryColumn',
    'type QueryRunner',
  ],
  [join(REPOSITORY, 'test/architecture/example-application.js')]: [
    ...['Invoice', 'Receipt', 'invoice', 'invoices', 'dataSource', 'manager', 'runner', 'pool', 'client'],
    ...['locks', 'lease', 'events', 'idempotency', 'error', 'bank', 'vault'],
    ...['elections', 'feed'],
    ...['AdminGuard', 'AuthModule', 'store', 'ownerId', 'myStore', 'myRecords', 'harness', 'server'],
  ],
};

/** The tags of our docstrings. Any other one is a decorator that has cut an example off. */
const TAGS = ['example', 'param', 'returns', 'throws', 'internal'];

/** Public functions, classes and constants whose docstring has no example. A type needs none. */
export function namesWithoutExample(): string[] {
  return publicNames().flatMap(({ entryPoint, names }) =>
    names
      .filter(({ kind }) => kind === 'value')
      .filter((name) => examplesOf(name).length === 0)
      .map(({ name }) => `${entryPoint} ${name}`),
  );
}

/** The examples of all public names and of their members. */
export function docstringExamples(): DocstringExample[] {
  const entryPoints = publicNames();
  const exported = [
    ...Object.entries(KNOWN).flatMap(([module, names]) => names.map((name) => ({ module, name }))),
    ...entryPoints.flatMap(({ entryPoint, names }) =>
      names.map(({ kind, name }) => ({ module: entryPoint, name: kind === 'type' ? `type ${name}` : name })),
    ),
  ];
  // Several entry points may export one name.
  const importable = [...new Map(exported.map((one) => [one.name, one])).values()];
  const examples = entryPoints.flatMap(({ names }) => names).flatMap((name) => examplesOf(name, true));
  return examples.map(({ path, line, code }) => {
    const imports = importable
      .filter(({ name }) => isMissing(name.replace('type ', ''), code))
      .map(({ module, name }) => `import { ${name} } from '${module}'; `);
    return { path, line, code: imports.join('') + code };
  });
}

/** Whether the code uses a name that it neither declares nor imports. */
function isMissing(name: string, code: string): boolean {
  const declaration = `^ *(?:(?:class|function|interface|type) |(?:const|import) [^=:\\n]*)\\b${name}\\b`;
  return new RegExp(`\\b${name}\\b`).test(code) && !new RegExp(declaration, 'm').test(code);
}

function examplesOf({ declarations }: PublicName, withMembers = false): DocstringExample[] {
  const nodes = declarations.flatMap((node): readonly ts.Node[] =>
    withMembers && (ts.isClassLike(node) || ts.isInterfaceDeclaration(node))
      ? [node, ...node.members]
      : [node],
  );
  return nodes.flatMap((node) => {
    const tags = ts.getJSDocTags(node);
    return tags.flatMap((tag, i) => {
      if (tag.tagName.text !== 'example') return [];
      const source = tag.getSourceFile();
      const { line } = source.getLineAndCharacterOfPosition(tag.getStart());
      const next = tags[i + 1]?.tagName.text ?? 'throws';
      const rest = TAGS.includes(next) ? '' : `\n@${next} is cut off here`;
      const code = (ts.getTextOfJSDocComment(tag.comment) ?? '') + rest;
      return [{ path: relative(REPOSITORY, source.fileName), line: line + 1, code }];
    });
  });
}
