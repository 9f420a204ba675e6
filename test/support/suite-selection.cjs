// Splits the tests of a file `*.both.spec.ts` between `npm test` and `npm run test:matrix`. scripts/suites.cjs splits the files.
const { LEFT_OUT, suiteOf } = require('../../scripts/suites.cjs');

/** @typedef {'short' | 'matrix' | 'both'} Share the suite that runs the tests of a block */
/** @typedef {import('@jest/types').Circus.DescribeBlock} Block */

const ENDINGS = { short: '.spec.ts', matrix: '.matrix.spec.ts', both: '.both.spec.ts' };

/**
 * Skips the tests that the other suite runs. Each test has one share, so no test is skipped by both.
 *
 * @param {string | undefined} suite
 * @param {string} file
 * @param {Block} root
 * @param {Map<Block, Share>} shares of the blocks that have declared one
 * @throws if the file's name hides tests from a suite, or makes a suite load it in vain
 */
function selectTests(suite, file, root, shares) {
  const named = suiteOf(file);
  if (named === 'matrix' || named === 'full') return;
  const tests = testsOf(root, shares, 'short');
  const found = [...new Set(tests.map(({ share }) => share))];
  const needed = found.length > 1 ? 'both' : (found[0] ?? named);
  if (needed !== named)
    throw new Error(`This file's name does not fit the suites of its tests. End it with ${ENDINGS[needed]}.`);
  if (!suite) return;
  for (const { test, share } of tests) {
    if (share === suite || share === 'both') continue;
    test.mode = 'skip';
    test.name += LEFT_OUT;
  }
}

/**
 * @param {Block} block
 * @param {Map<Block, Share>} shares
 * @param {Share} outer the share of the block around it
 */
function testsOf(block, shares, outer) {
  const share = outer === 'matrix' ? outer : (shares.get(block) ?? outer);
  return block.children.flatMap((child) =>
    child.type === 'describeBlock' ? testsOf(child, shares, share) : [{ test: child, share }],
  );
}

module.exports = { selectTests };
