// Finds what a spec file leaves open. Jest only warns that some worker did not exit.
const { setTimeout: pause } = require('node:timers/promises');

const POLL_INTERVAL_MS = 50;
/** Together they last longer than the 100 ms timers of Jest's reporter. */
const SAMPLES = 5;

/**
 * Removes one entry of `kinds` for each entry of `others`.
 *
 * @param {readonly string[]} kinds
 * @param {readonly string[]} others
 */
function without(kinds, others) {
  const rest = [...kinds];
  for (const kind of others) if (rest.includes(kind)) rest.splice(rest.indexOf(kind), 1);
  return rest;
}

/**
 * The kinds of the resources that keep this process alive, with one entry for each resource. Short-lived resources are
 * left out: Node reports only kinds, so a timer that is about to fire would hide a leaked one.
 */
async function lastingResources() {
  // Node opens the standard streams on first use, which must not count against a spec.
  void [process.stdout, process.stderr];
  let lasting = process.getActiveResourcesInfo();
  for (let sample = 0; sample < SAMPLES; sample += 1) {
    await pause(POLL_INTERVAL_MS);
    const closed = without(lasting, process.getActiveResourcesInfo());
    lasting = without(lasting, closed);
  }
  return lasting;
}

/**
 * Waits until all resources that were opened since `before` are closed.
 *
 * @param {readonly string[]} before a result of {@link lastingResources}
 * @param {number} limitMs
 * @returns {Promise<string[]>} the kinds of those that are still open after `limitMs`
 */
async function resourcesLeftOpen(before, limitMs) {
  const deadlineMs = performance.now() + limitMs;
  for (;;) {
    // Also before the first look, because a server or a socket opens asynchronously.
    await pause(POLL_INTERVAL_MS);
    const left = without(process.getActiveResourcesInfo(), before);
    if (left.length === 0 || performance.now() > deadlineMs) return left;
  }
}

module.exports = { lastingResources, resourcesLeftOpen };
