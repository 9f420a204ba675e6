// Runs only the tests that `SELECTED_TESTS` lists, and stops at the first that fails.
const Environment = require('../../support/environment.cjs');

/** Without a check, many tests wait for ever. @param {number} usualMs */
const timeoutMsFor = (usualMs) => 4000 + 5 * usualMs;

module.exports = class extends Environment {
  #durationsMs = new Map(JSON.parse(process.env.SELECTED_TESTS).map(({ title, ms }) => [title, ms]));
  #hasFailed = false;

  /** @override */
  handleTestEvent(event, state) {
    const { name, test } = event;
    const result = super.handleTestEvent(event, state);
    if (name === 'run_start') {
      this.#skipOthers(state.rootDescribeBlock);
      process.send('loaded');
    }
    if (name === 'test_start' && this.#hasFailed) test.mode = 'skip';
    if (name === 'test_done' && test.errors.length > 0) this.#hasFailed = true;
    return result;
  }

  /** A block without a selected test does not run its hooks either. */
  #skipOthers(block) {
    for (const child of block.children) {
      const usualMs = this.#durationsMs.get(Environment.fullTitle(child));
      if (child.type === 'describeBlock') this.#skipOthers(child);
      else if (usualMs === undefined) child.mode = 'skip';
      else child.timeout = timeoutMsFor(usualMs);
    }
  }
};
