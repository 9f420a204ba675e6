// Gives each `if` of the guard's checks a switch, so that one compilation serves all of them.
const { relative, sep } = require('node:path');
const ts = require('typescript');
const { LIBRARY, isLibrarySource } = require('../../branch-coverage/instrument.cjs');
const { rewritingTransformer } = require('../../support/rewriting-transformer.cjs');

const FOLDERS = /^(?:typeorm\/guard\/(?:writes|reads|expression|fence)|sql\/fence)\//;

/**
 * The `if` that DISABLED_IF names is never true. Its condition still runs, so a test must miss the branch itself, and not a side effect.
 *
 * @param {string} source
 * @param {string} path
 */
function withSwitches(source, path) {
  const file = relative(LIBRARY, path).replaceAll(sep, '/');
  if (!isLibrarySource(path) || !FOLDERS.test(file)) return source;
  const tree = ts.createSourceFile(path, source, ts.ScriptTarget.Latest);
  const insertions = [];
  const visit = (node) => {
    if (ts.isIfStatement(node)) {
      const { line, character } = tree.getLineAndCharacterOfPosition(node.getStart(tree));
      const name = `${file}:${line + 1}:${character + 1}`;
      insertions.push([node.expression.pos, '(']);
      insertions.push([node.expression.end, `) && process.env.DISABLED_IF !== '${name}'`]);
    }
    ts.forEachChild(node, visit);
  };
  visit(tree);
  return insertions
    .sort(([a], [b]) => b - a)
    .reduce((code, [at, text]) => code.slice(0, at) + text + code.slice(at), source);
}

const { createTransformer } = rewritingTransformer(withSwitches);

module.exports = { createTransformer, FOLDERS };
