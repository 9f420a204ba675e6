// Gives each `if` of the tested folders a switch, so that one compilation serves all of them.
const { relative, sep } = require('node:path');
const { LIBRARY, isLibrarySource } = require('../../branch-coverage/instrument.cjs');
const { rewritingTransformer } = require('../../support/rewriting-transformer.cjs');
const { hasSwitches, ifsIn } = require('./source-ifs.cjs');

/** Jest asks for each file again in each run, to compute its cache key. @type {Map<string, string>} */
const rewritten = new Map();

/**
 * The `if` that DISABLED_IF names is never true. Its condition still runs, so a test must miss the branch itself, and not a side effect.
 *
 * @param {string} source
 * @param {string} path
 * @returns {string}
 */
function withSwitches(source, path) {
  const file = relative(LIBRARY, path).replaceAll(sep, '/');
  if (!isLibrarySource(path) || !hasSwitches(file)) return source;
  const key = `${file}\n${source}`;
  const code = rewritten.get(key) ?? insertSwitches(file, source);
  rewritten.set(key, code);
  return code;
}

/** @param {string} file @param {string} source @returns {string} */
function insertSwitches(file, source) {
  return ifsIn(file, source)
    .flatMap(({ name, condition: [start, end] }) => [
      { at: start, text: '(' },
      // The function may have a local named `process`.
      { at: end, text: `) && globalThis.process.env.DISABLED_IF !== '${name}'` },
    ])
    .sort((a, b) => b.at - a.at)
    .reduce((code, { at, text }) => code.slice(0, at) + text + code.slice(at), source);
}

const { createTransformer } = rewritingTransformer(withSwitches);

module.exports = { createTransformer, withSwitches };
