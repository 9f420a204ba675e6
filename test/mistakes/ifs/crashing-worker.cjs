// Stands in for worker.cjs in the runner's tests. The name of a spec says what it does to the process.
let isBroken = false;

process.on('message', ({ spec }) => {
  if (isBroken || spec === 'crashes') process.exit(1);
  isBroken = spec === 'crashes the next run';
  process.send({ hasPassed: true, heapBytes: 0 });
});
