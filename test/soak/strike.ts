import { setTimeout as sleep } from 'node:timers/promises';

import type { Fault, RoundPlan } from './fault-plan.js';
import type { WorkerSlot } from './worker-slot.js';
import type { Place } from './worlds.js';

/** Carries out the plan. Resolves when the last fault is over: all servers and workers run, and the network is sound. */
export async function strikeAll(
  plan: RoundPlan,
  place: Place,
  workers: readonly WorkerSlot[],
  onFault: (fault: Fault) => void,
): Promise<void> {
  const inTurn = async (row: readonly Fault[]): Promise<void> => {
    for (const fault of row) {
      await sleep(fault.afterMs);
      onFault(fault);
      await strike(fault, place, workers);
    }
  };
  await Promise.all(plan.map(inTurn));
}

async function strike({ kind, target, step, lastsMs }: Fault, place: Place, workers: readonly WorkerSlot[]) {
  const worker = workers[target] as WorkerSlot;
  const [server, proxy] = [place.servers[target], place.proxies[target]];
  switch (kind) {
    case 'worker paused':
      await worker.strike({ kind: 'pause', step });
      await sleep(lastsMs);
      return worker.resume();
    case 'worker killed':
      await worker.strike({ kind: 'kill', step });
      worker.kill();
      return worker.ready();
    case 'network frozen':
      proxy?.freeze();
      break;
    case 'network cut':
      proxy?.cut();
      break;
    case 'network slow':
      proxy?.delayReplies(lastsMs / 10);
      break;
    case 'responses lost':
      proxy?.dropReplies(3);
      break;
    case 'server paused':
      server?.pause();
      await sleep(lastsMs);
      return server?.resume();
    case 'server restarted':
      return place.restart(target);
    case 'data lost':
      return place.restart(target, { withoutData: true });
  }
  await sleep(lastsMs);
  await proxy?.heal();
}
