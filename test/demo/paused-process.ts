// A worker that is paused while a timer is due. It reports whether any of its code ran during each pause.
import { existsSync } from 'node:fs';

import { ownSettings, sendToParent } from '../../apps/demo-harness/src/processes/child-side.js';
import { FaultPoints } from '../../apps/demo-harness/src/worker/fault-points.js';

let ticks = 0;
setInterval(() => (ticks += 1), 1);
const faults = new FaultPoints(async () => {
  await sendToParent({ kind: 'struck' });
  ticks = 0;
});
const pauses = [];
// The parent writes each of these files just before it wakes this process.
for (const file of ownSettings<string[]>()) {
  faults.expect({ kind: 'pause', step: 'before-write' });
  await faults.reached('before-write');
  pauses.push({ ticks, wasWoken: existsSync(file) });
}
await sendToParent(pauses);
