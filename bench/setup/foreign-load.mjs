// Measures how much of the machine's CPU time goes to others: programs outside the benchmark, and the hypervisor.
import { existsSync, readFileSync } from 'node:fs';

import { cpuMsOf, TICK_MS } from './processes.mjs';

/** @returns {() => number | undefined} reads their share since now. It is undefined except on Linux */
export function watchForeignLoad() {
  if (!existsSync('/proc/stat')) return () => undefined;
  const before = readTimes();
  return () => {
    const after = readTimes();
    return Math.max(0, (after.foreignMs - before.foreignMs) / (after.totalMs - before.totalMs));
  };
}

/** See proc_stat(5). Interrupts are not foreign, because they carry the benchmark's traffic. @returns {{ foreignMs: number, totalMs: number }} */
function readTimes() {
  const times = readFileSync('/proc/stat', 'utf8')
    .split(/\s+/, 9)
    .slice(1)
    .map((ticks) => Number(ticks) * TICK_MS);
  const [user, nice, system, , , , , steal] = times;
  return {
    foreignMs: user + nice + system + steal - cpuMsOf(process.pid),
    totalMs: times.reduce((sum, ms) => sum + ms),
  };
}
