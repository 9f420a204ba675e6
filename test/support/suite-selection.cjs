// Splits the tests of one spec file between `npm test` and `npm run test:matrix`. scripts/suites.cjs splits the files.
const { LEFT_OUT } = require('../../scripts/suites.cjs');

/** @typedef {'short' | 'matrix' | 'both'} Share the suite that runs the tests of a block */

/**
 * Skips the tests of `block` that the other suite runs. Each test has one share, so no test is skipped by both.
 *
 * @param {'short' | 'matrix'} suite
 * @param {import('@jest/types').Circus.DescribeBlock} block
 * @param {Map<object, Share>} shares of the blocks that have declared one
 * @param {Share} outer the share of the block around it
 */
function skipOtherSuite(suite, block, shares, outer) {
  const share = outer === 'matrix' ? outer : (shares.get(block) ?? outer);
  for (const child of block.children) {
    if (child.type === 'describeBlock') {
      skipOtherSuite(suite, child, shares, share);
    } else if (share !== suite && share !== 'both') {
      child.mode = 'skip';
      child.name += LEFT_OUT;
    }
  }
}

module.exports = { skipOtherSuite };
