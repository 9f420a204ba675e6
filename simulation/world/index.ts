import { Account } from './account.js';
import { Bank } from './bank.js';
import { Billing } from './billing/index.js';
import { Deployment } from './deployment.js';
import { LockServer, type NewLockStore } from './lock-server.js';
import { Machine } from './machine.js';
import { Network } from './network.js';
import { runIn } from './platform.js';
import { startProcess } from './process.js';
import { RecordServer } from './record-server.js';
import type { Act, Story } from './story.js';
import type { Surroundings } from './surroundings.js';
import type { Tape } from './tape.js';
import { Witness, type Broken, type Note } from './witness.js';
import { World } from './world.js';

/** All that happened in a story. */
export interface Recording {
  /** The first promise that was not kept. */
  readonly broken: Broken | undefined;
  readonly events: number;
  /** The faults that struck, in order. */
  readonly faults: readonly string[];
  /** Two runs with the same number were the same, to the last event. */
  readonly trace: number;
  /** What followed what, and when that was first so. */
  readonly situations: ReadonlyMap<string, number>;
  /** Empty unless they were requested. */
  readonly notes: readonly Note[];
  readonly writes: { readonly taken: number; readonly rejected: number };
  /** What there is to see, if the story has an account. */
  readonly tape: Tape | undefined;
}

/** How long the core may take to release grants that no call uses, once everything works again. */
const TIDY_MS = 8_000;

/** The faults after which a process and all its messages arrive, only late. */
const STALLS: readonly string[] = [
  'machine-stops',
  'machine-sleeps',
  'request-late',
  'answer-late',
  'clock-jumps',
];

export interface LifeOptions {
  /** Writes down what happens, for people. */
  readonly takesNotes?: boolean;
  /** What the lock server keeps its locks in. Default: the store in memory. */
  readonly newLockStore?: NewLockStore;
}

/** Lives through a story. This is one synchronous call, and a pure function. */
export function live(story: Story, { takesNotes = false, newLockStore }: LifeOptions = {}): Recording {
  const { stackTraceLimit } = Error;
  if (!takesNotes) Error.stackTraceLimit = 0; // a story has thousands of errors, and their stacks are never read
  try {
    return record(story, takesNotes, newLockStore);
  } finally {
    Error.stackTraceLimit = stackTraceLimit;
  }
}

function record(story: Story, takesNotes: boolean, newLockStore?: NewLockStore): Recording {
  const world = new World((cause) => {
    const reason = cause instanceof Error ? (cause.stack ?? cause.message) : String(cause);
    witness.expect(false, 'no rejection is left unhandled, since that would end the process', () => reason);
  });
  const witness: Witness = new Witness(world, story, takesNotes);
  runIn(world);
  const start = (machine: Machine): void =>
    scenario ? scenario.start(machine) : startProcess(surroundings, machine);
  const kill = (machine: Machine, forMs: number): void => {
    if (machine.isDead) return;
    for (const call of witness.open) if (call.who === machine.name) witness.open.delete(call);
    machine.kill();
    world.after(Math.min(forMs, story.ttlMs), () => {
      machine.isDead = false;
      world.machine = machine;
      witness.note(machine.name, () => 'starts');
      start(machine);
    });
  };
  const network = new Network(world, story, witness, kill);
  const surroundings: Surroundings = {
    story,
    witness,
    lockServer: new LockServer(network, witness, story, newLockStore),
    recordServer: new RecordServer(network, witness, story),
    bank: new Bank(network, witness),
    kill,
  };
  const account = story.account && new Account(story.account, surroundings);
  const deployment = story.graceShare === undefined ? undefined : new Deployment(surroundings);
  const billing = story.provider && new Billing(surroundings, network);
  const scenario = account ?? deployment ?? billing;
  surroundings.bank.isSpared = account !== undefined;
  const machines = Array.from({ length: story.machines }, (_, i) => {
    const rate = 1 + (story.drift / 2) * (i % 2 === 0 ? -1 : 0.5);
    return new Machine(world, i, story.seed, { rate, offsetMs: i * 1_000 });
  });
  for (const machine of machines) machine.deliver(0, () => start(machine));
  for (const act of story.acts ?? []) world.after(act.atMs, () => perform(act));

  function perform({ machine: index, what }: Act): void {
    const machine = machines[index];
    if (!machine) return;
    witness.note(machine.name, () => `${what}, by hand`);
    if (what === 'stop') machine.stop(Infinity);
    if (what === 'wake') machine.wakeNow();
    if (what === 'kill') kill(machine, 1_000);
    if (what === 'cut') machine.cutUntilMs = Infinity;
    if (what === 'mend') machine.cutUntilMs = 0;
  }

  world.runUntil(story.calmAtMs);
  mend();
  // All that had begun comes to an end: locks of dead owners run out, and whoever waited gets them.
  const latestMs = story.calmAtMs + story.ttlMs * 8 * (1 + story.machines * story.users) + 60_000;
  while (!world.isOver && witness.open.size > 0 && world.nowMs < latestMs) world.runUntil(world.nowMs + 500);
  witness.expect(witness.open.size === 0, 'every call comes to an end', () =>
    [...witness.open].map(({ who, what }) => `${who}: ${what}`).join(', '),
  );
  billing?.audit();
  world.runUntil(world.nowMs + TIDY_MS);
  deployment?.audit();
  const living = new Set(machines.map(({ name }) => name));
  for (const [key, ownerId] of surroundings.lockServer.taken)
    witness.expect(
      !living.has(ownerId.slice(32)),
      'an unused lock is released',
      () => `${key}: ${ownerId.slice(32)}`,
    );

  for (const [id, who] of surroundings.recordServer.running)
    witness.expect(!living.has(who), 'an abandoned payment claim is released', () => `${id}: ${who}`);

  // The retry of `runOnce()` takes the record over to read its steps. The late owner then cannot tell that it was its own.
  const onlyStalls = Object.keys(story.faults).every((kind) => STALLS.includes(kind));
  if (story.onCrash === 'stop' && story.paysAsMethod && onlyStalls && !scenario && !story.acts)
    for (const id of surroundings.recordServer.stoppedUnbegun)
      witness.expect(false, 'a stall sends no payment to an operator before its work has begun', () => id);

  function mend(): void {
    for (const machine of machines) {
      machine.cutUntilMs = 0;
      machine.wakeNow();
    }
    for (const server of [surroundings.lockServer, surroundings.recordServer, surroundings.bank])
      server.awayUntilMs = 0;
  }

  return {
    broken: witness.broken,
    events: world.events,
    faults: network.faults.struck,
    trace: world.trace,
    situations: witness.situations,
    notes: witness.notes,
    writes: { taken: surroundings.bank.written, rejected: surroundings.bank.rejected },
    tape: account?.tape,
  };
}

export {
  billingOf,
  deploymentOf,
  storyOf,
  FAULT_KINDS,
  type Act,
  type FaultKind,
  type Story,
} from './story.js';
export type { Broken, Note } from './witness.js';
