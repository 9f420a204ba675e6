// Without the times of an earlier run, Jest runs the smallest files last. Some specs are small, but wait for leases or run
// shared suites, so the run would end with idle processors. This spreads them over its first half.
const { sep } = require('node:path');
const { default: Sequencer } = require('@jest/test-sequencer');

const takesLong = ({ path }) =>
  /\/(?:conformance|simulated-ticks|\w+-driver\.|newest\/|nest-versions|readme\/|allocations|(?:package|new-projects|contract|transaction-rules)\.full)[^/]*$/.test(
    path.replaceAll(sep, '/'),
  );

module.exports = class extends Sequencer {
  /** @override */
  sort(tests) {
    const waiting = tests.filter(takesLong);
    const order = super.sort(tests.filter((test) => !takesLong(test)));
    waiting.forEach((test, i) => order.splice(Math.floor((i * tests.length) / waiting.length / 2), 0, test));
    return order;
  }
};
