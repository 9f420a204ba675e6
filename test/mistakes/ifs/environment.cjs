// Runs only the tests that `TEST_TITLES` lists, and stops at the first that fails.
const Environment = require('../../support/environment.cjs');

module.exports = class extends Environment {
  #titles = new Set(JSON.parse(process.env.TEST_TITLES));
  #hasFailed = false;

  /** @override */
  handleTestEvent(event, state) {
    const { name, test } = event;
    const result = super.handleTestEvent(event, state);
    if (name === 'run_start') this.#skipOthers(state.rootDescribeBlock);
    if (name === 'test_start' && this.#hasFailed) test.mode = 'skip';
    if (name === 'test_done' && test.errors.length > 0) this.#hasFailed = true;
    return result;
  }

  /** A block without a selected test does not run its hooks either. */
  #skipOthers(block) {
    for (const child of block.children)
      if (child.type === 'describeBlock') this.#skipOthers(child);
      else if (!this.#titles.has(Environment.fullTitle(child))) child.mode = 'skip';
  }
};
