// Without the times of an earlier run, Jest runs the smallest files last. The conformance specs are small, but wait long for
// leases, so the run would end with idle processors. This spreads them over its first half.
const { default: Sequencer } = require('@jest/test-sequencer');

const waitsLong = ({ path }) => /\/conformance[^/]*$/.test(path);

module.exports = class extends Sequencer {
  /** @override */
  sort(tests) {
    const waiting = tests.filter(waitsLong);
    const order = super.sort(tests.filter((test) => !waitsLong(test)));
    waiting.forEach((test, i) => order.splice(Math.floor((i * tests.length) / waiting.length / 2), 0, test));
    return order;
  }
};
