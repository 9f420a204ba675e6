/* The faults of the sweep: how each begins at a request, and how it goes on while the call runs. */
import { setTimeout as pause } from 'node:timers/promises';

import type { DataSource } from 'typeorm';

import type { Fault, FaultyNetwork } from '../faulty-network.js';
import type { QueryTimeouts } from './query-timeouts.js';

/** A call whose request has just met the fault. */
export interface StruckCall {
  readonly network: FaultyNetwork;
  /** The network of the library's own connections. */
  readonly ownNetwork: FaultyNetwork;
  readonly timeouts: QueryTimeouts;
  readonly admin: DataSource;
  /** The account that is credited. */
  readonly to: number;
  hasEnded(): boolean;
}

export interface SweepFault {
  readonly name: string;
  readonly begins: Fault;
  readonly goesOn?: (call: StruckCall) => Promise<void>;
}

export const TICK_MS = 5;
/** A call that has had no statement with a timeout for this many ticks is waiting for the network itself. */
const PATIENCE_TICKS = 8;

async function expireTimeouts(call: StruckCall, count: number, patienceTicks: number): Promise<void> {
  let [expired, quietTicks] = [0, 0];
  while (expired < count && quietTicks < patienceTicks && !call.hasEnded()) {
    if (call.timeouts.expireNext()) [expired, quietTicks] = [expired + 1, 0];
    else quietTicks += 1;
    await pause(TICK_MS);
  }
}

/** The caller must get its error although the fault lasts. */
const outlastCall = (call: StruckCall) => expireTimeouts(call, Infinity, Infinity);

export const CUTS: readonly SweepFault[] = [
  { name: 'a cut before the request', begins: 'failure' },
  { name: 'a cut before the response', begins: 'lost response' },
];

export const lateResponse = (timeouts: number): SweepFault => ({
  name: `a response after timeout ${timeouts}`,
  begins: 'late response',
  async goesOn(call) {
    await expireTimeouts(call, timeouts, PATIENCE_TICKS);
    call.network.thaw();
  },
});

export const STALL: SweepFault = {
  name: 'a stalled network',
  begins: 'freeze',
  async goesOn(call) {
    call.ownNetwork.freeze();
    await expireTimeouts(call, 12, PATIENCE_TICKS);
    call.network.thaw();
    call.ownNetwork.thaw();
  },
};

export const DEAD_CONNECTION: SweepFault = {
  name: 'a dead connection',
  begins: 'silence',
  goesOn: outlastCall,
};

const blockedBy = (name: string, rows: (id: number) => string): SweepFault => ({
  name,
  begins: 'freeze',
  goesOn: (call) =>
    call.admin.transaction(async (blocker) => {
      expect(await blocker.query(`SELECT 1 FROM ${rows(call.to)} FOR UPDATE`)).toHaveLength(1);
      call.network.thaw();
      const waiters =
        'SELECT 1 FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))';
      while (!call.hasEnded() && (await blocker.query(waiters)).length === 0) await pause(TICK_MS);
      await outlastCall(call);
    }),
});

export const BLOCKED_ROW = blockedBy('a blocked row', (id) => `account WHERE id = ${id}`);
export const BLOCKED_PIN = blockedBy('a blocked pin', (id) => `lock_fence WHERE key LIKE '%account:${id}'`);
