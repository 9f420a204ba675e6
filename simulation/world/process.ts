import { IdempotencyService } from '../../libs/distributed-lock/src/idempotency/index.js';
import { LockService } from '../../libs/distributed-lock/src/locks/index.js';
import { Customers } from './customers.js';
import type { Machine } from './machine.js';
import { Payments } from './payments.js';
import type { Caller, Surroundings } from './surroundings.js';
import { Declined, NOTHING_LOST, type Call, type Witness } from './witness.js';

/** Starts an application on `machine`: the real services, and users who keep them busy until the story is calm. */
export function startProcess(surroundings: Surroundings, machine: Machine): void {
  const { story, witness, lockServer, bank } = surroundings;
  const { clock, name } = machine;
  const defaults = { ttlMs: story.ttlMs, waitMs: 5_000, outageWaitMs: story.outageWaitMs };
  const locks = new LockService({ stores: { default: lockServer.for(machine) }, clock, name, defaults });
  locks.fences.add(bank.fenceFor(machine));
  if (witness.isCalm)
    locks.events.subscribe(({ type, key }) =>
      witness.expect(!TROUBLE.includes(type), NOTHING_LOST, () => `${type}: ${key}`),
    );
  if (witness.takesNotes)
    locks.events.subscribe(({ type, key, ...event }) => {
      if ('reason' in event) witness.note(name, () => `${type} for ${key} (${event.reason})`);
      else if (type !== 'acquired' && type !== 'renewed') witness.note(name, () => `${type} for ${key}`);
    });
  const customers = new Customers(surroundings, machine, locks);
  const payments = new Payments(
    surroundings,
    machine,
    locks,
    (options) => new IdempotencyService({ ...options, clock }),
  );
  const { life } = machine;
  const call: Caller = (what, work) => watch(witness, { who: name, life, what, begun: 0 }, work);
  const next = (): Promise<void> =>
    machine.dice.chance(story.payments) ? payments.next(call) : customers.next(call);
  for (let i = 0; i < story.users; i += 1) void use(surroundings, machine, next);
}

/** The day of one user. */
async function use(
  { story, witness }: Surroundings,
  machine: Machine,
  next: () => Promise<void>,
): Promise<void> {
  for (;;) {
    await machine.sleep(machine.dice.spread(0.5, story.ttlMs / 4));
    if (witness.world.nowMs >= story.calmAtMs) return;
    await next();
  }
}

export async function watch(
  witness: Witness,
  call: Call,
  work: (call: Call) => Promise<void>,
): Promise<void> {
  const { who, what } = call;
  witness.open.add(call);
  witness.note(who, () => `calls ${what.replace(/,$/, '')}`);
  try {
    await work(call);
    witness.note(who, () => `${what} has succeeded`);
  } catch (error) {
    witness.judge(call, error);
    witness.note(who, () => `${what} ends with ${error instanceof Declined ? 'a decline' : String(error)}`);
  } finally {
    witness.open.delete(call);
  }
}

const TROUBLE: readonly string[] = [
  'lease-lost',
  'lease-uncertain',
  'acquire-unanswered',
  'renewal-unanswered',
  'release-unanswered',
];
