// Decides what editors offer of the published types. rollup.config.mjs runs it on each bundled declaration file.
//
// - A member that is tagged `@internal` is removed.
// - A member in released-internals.json stays, because programs may use it, and is marked as deprecated. TypeScript cannot hide a member
//   that still compiles. The sources do not carry that tag, or our own uses would be struck through. The list never grows.
// - A deprecated re-export gets its tag back, which the bundler drops.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import ts from 'typescript';

/** @type {Record<string, string[] | undefined>} */
const RELEASED = JSON.parse(readFileSync(join(import.meta.dirname, 'released-internals.json'), 'utf8'));
const DEPRECATED =
  '/** @deprecated Internal to nestjs-distributed-lock. It remains only for existing programs. */';

/** @typedef {{ start: number, end: number, text: string }} Edit */

/**
 * @param {string} code a bundled declaration file
 * @param {string} entryCode the declarations of its entry point before bundling; empty for a shared file
 * @returns {string}
 */
export function publishedDeclarations(code, entryCode) {
  const deprecations = deprecatedExports(entryCode);
  const edits = parse(code).statements.flatMap((statement) =>
    ts.isClassDeclaration(statement) || ts.isInterfaceDeclaration(statement)
      ? memberEdits(statement)
      : exportEdits(statement, deprecations),
  );
  return edits.reduceRight(
    (edited, { start, end, text }) => edited.slice(0, start) + text + edited.slice(end),
    code,
  );
}

/** @param {ts.ClassDeclaration | ts.InterfaceDeclaration} owner @returns {Edit[]} */
function memberEdits({ name, members }) {
  // The bundler numbers names that occur twice: `Claim$1`.
  const released = RELEASED[name?.text.replace(/\$\d+$/, '') ?? ''] ?? [];
  return [...members].flatMap((member) => {
    const start = member.getFullStart();
    if (released.includes(member.name?.getText() ?? 'constructor'))
      return tagOf(member, 'deprecated')
        ? []
        : [{ start, end: member.getStart(), text: `\n    ${DEPRECATED}\n    ` }];
    return tagOf(member, 'internal') ? [{ start, end: member.end, text: '' }] : [];
  });
}

/** @param {ts.Statement} statement @param {Map<string, string>} deprecations @returns {Edit[]} */
function exportEdits(statement, deprecations) {
  return exportsOf(statement).flatMap((specifier) => {
    const tag = deprecations.get(specifier.name.text);
    const start = specifier.getStart();
    // On a line of its own, or TypeScript takes it for a trailing comment of the previous name.
    return tag ? [{ start, end: start, text: `\n/** ${tag} */\n` }] : [];
  });
}

/** @param {string} entryCode @returns {Map<string, string>} the tag of each name in a deprecated `export { … } from` */
function deprecatedExports(entryCode) {
  return new Map(
    parse(entryCode).statements.flatMap((statement) => {
      const tag = tagOf(statement, 'deprecated')?.getText().trim();
      return tag ? exportsOf(statement).map(({ name }) => /** @type {const} */ ([name.text, tag])) : [];
    }),
  );
}

/** @param {ts.Statement} statement @returns {readonly ts.ExportSpecifier[]} */
function exportsOf(statement) {
  const clause = ts.isExportDeclaration(statement) ? statement.exportClause : undefined;
  return clause && ts.isNamedExports(clause) ? clause.elements : [];
}

/** @param {ts.Node} node @param {string} name @returns {ts.JSDocTag | undefined} */
function tagOf(node, name) {
  return ts.getJSDocTags(node).find(({ tagName }) => tagName.text === name);
}

/** @param {string} code @returns {ts.SourceFile} */
function parse(code) {
  return ts.createSourceFile('index.d.ts', code, ts.ScriptTarget.Latest, true);
}
