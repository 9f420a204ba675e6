import { seededRandom, shuffled } from './seeded-random.js';

export const FAULT_CHOICES = ['none', 'pause', 'kill', 'all'] as const;
export type FaultChoice = (typeof FAULT_CHOICES)[number];

/**
 * Where a fault can strike a worker that settles an invoice, in the order of the work. `before-charge`: the token has
 * been read and the call not been sent, so that only the gateway can stop a late one. `in-transfer`: a transfer between two accounts, which
 * follows some invoices, has read what it is going to change. `before-write`: the guard has checked the lease and not yet
 * begun the booking's transaction, so that only the database can reject it.
 */
export const STEPS = [
  'after-read',
  'before-charge',
  'after-charge',
  'before-write',
  'after-save',
  'in-transfer',
] as const;
export type Step = (typeof STEPS)[number];

/** `pause`: stopped past the end of its lease, then woken. `kill`: ended on the spot. */
export interface Fault {
  readonly kind: 'pause' | 'kill';
  readonly step: Step;
}

/** Which invoice meets which trouble. At most one kind each, so that the account can be read. */
export interface FaultPlan {
  /** What happens to the worker that settles the invoice first. */
  readonly strikes: ReadonlyMap<string, Fault>;
  /** The gateway charges, and then the first request times out. */
  readonly lostResponses: ReadonlySet<string>;
  /** The gateway ignores the first request: it times out without a charge. */
  readonly lostRequests: ReadonlySet<string>;
  /** Some of the invoices above. Their client sends one message, and never retries once the charge has begun. */
  readonly neverRetried: ReadonlySet<string>;
}

/** Every step is struck twice by a pause and once by a kill. */
const PAUSES = 2 * STEPS.length;
const KILLS = STEPS.length;
const LOST_RESPONSES = 8;
const LOST_REQUESTS = 8;
/** A kill at one of these interrupts a payment that has begun. */
const MID_PAYMENT: readonly Step[] = ['before-charge', 'after-charge', 'before-write', 'after-save'];
/** In small files every kind of trouble has its share, as many as there are of each among so many invoices. */
const FEWEST_FOR_ALL = 36;

/** The same plan for the same seed, invoices and choice. Files of less than 36 invoices meet fewer faults, one of each kind at least. */
export function planFaults(seed: number, invoiceIds: readonly string[], choice: FaultChoice): FaultPlan {
  const random = seededRandom(seed);
  const order = shuffled(invoiceIds, random);
  const share = Math.min(1, invoiceIds.length / FEWEST_FOR_ALL);
  const draw = (most: number): string[] => order.splice(0, Math.ceil(most * share));
  const pauses = choice === 'pause' || choice === 'all' ? draw(PAUSES) : [];
  const kills = choice === 'kill' || choice === 'all' ? draw(KILLS) : [];
  const strikes = new Map([...strikesOf('pause', pauses, random), ...strikesOf('kill', kills, random)]);
  if (choice !== 'all')
    return { strikes, lostResponses: new Set(), lostRequests: new Set(), neverRetried: new Set() };
  const lostResponses = draw(LOST_RESPONSES);
  const lostRequests = draw(LOST_REQUESTS);
  const neverRetried = [
    ...kills.filter((id) => MID_PAYMENT.includes((strikes.get(id) as Fault).step)),
    ...[lostResponses, lostRequests].flatMap((ids) => ids.filter((_, i) => i % 2 === 0)),
  ];
  return {
    strikes,
    lostResponses: new Set(lostResponses),
    lostRequests: new Set(lostRequests),
    neverRetried: new Set(neverRetried),
  };
}

export function hasFault({ strikes, lostResponses, lostRequests }: FaultPlan, invoiceId: string): boolean {
  return strikes.has(invoiceId) || lostResponses.has(invoiceId) || lostRequests.has(invoiceId);
}

/** One step after the other, from anywhere on: a few faults strike other steps with another seed. */
function strikesOf(
  kind: Fault['kind'],
  invoiceIds: readonly string[],
  random: () => number,
): [string, Fault][] {
  const first = Math.floor(random() * STEPS.length);
  return invoiceIds.map((id, i) => [id, { kind, step: STEPS[(first + i) % STEPS.length] as Step }]);
}
