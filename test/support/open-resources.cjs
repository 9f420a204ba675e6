// Names the spec file that leaves a socket, process or timer open. Jest only reports that some worker did not exit.
const { writeSync } = require('node:fs');
const { setTimeout: pause } = require('node:timers/promises');

/** A connection that was closed in `afterAll()` may need a moment to end. */
const GRACE_MS = 3_000;
/** Pipes are left out, because Node opens those of the standard streams on first use. */
const WATCHED = /^(?:TCP|Process|Timeout)/;

/** The kinds of the resources that keep this process alive, with one entry for each resource. */
function openResources() {
  return process.getActiveResourcesInfo().filter((kind) => WATCHED.test(kind));
}

/** @param {string[]} before */
function openedSince(before) {
  const opened = openResources();
  for (const kind of before) if (opened.includes(kind)) opened.splice(opened.indexOf(kind), 1);
  return opened;
}

/**
 * @param {string} file
 * @param {string[]} before what was open when the file began
 */
async function reportOpenResources(file, before) {
  const deadlineMs = performance.now() + GRACE_MS;
  while (openedSince(before).length > 0 && performance.now() < deadlineMs) await pause(50);
  const left = openedSince(before);
  // Not through process.stderr, which the quiet runner holds back.
  if (left.length > 0) writeSync(2, `${file} has left open: ${left.join(', ')}\n`);
}

module.exports = { openResources, reportOpenResources };
