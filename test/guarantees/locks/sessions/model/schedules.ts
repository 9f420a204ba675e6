// Generates a pool's settings, its load, and the faults of its server and network.
import * as fc from 'fast-check';

export const TIMED_FAULTS = [
  'refused logins',
  'full server',
  'closed port',
  'silent logins',
  'slow logins',
  'slow network',
  'restart',
  'locked table',
  'stall',
  'no calls',
] as const;
export const COUNTED_FAULTS = ['lost logins', 'reset', 'terminated', 'half-open', 'burst'] as const;

export type Fault =
  | { readonly kind: (typeof TIMED_FAULTS)[number]; readonly forMs: number; readonly delayMs?: number }
  | { readonly kind: (typeof COUNTED_FAULTS)[number]; readonly count: number };

export interface Schedule {
  readonly poolSize: number;
  readonly callEveryMs: number;
  readonly timeoutMs: number;
  readonly roundTripMs: number;
  readonly priority: 'normal' | 'blocking';
  /** Each fault begins `afterMs` after the previous one has begun. */
  readonly faults: readonly (Fault & { readonly afterMs: number })[];
  /** The pool is closed 200 ms after the last fault has begun. */
  readonly closesEarly: boolean;
}

export const USUAL: Schedule = {
  poolSize: 4,
  callEveryMs: 200,
  timeoutMs: 2_000,
  roundTripMs: 2,
  priority: 'normal',
  faults: [],
  closesEarly: false,
};

const oneOf = fc.constantFrom;
const afterMs = oneOf(0, 1, 20, 150, 500, 1_200, 3_000);
const forMs = oneOf(150, 400, 1_000, 1_500, 4_000, 11_000);

function timed(kind: (typeof TIMED_FAULTS)[number]) {
  if (kind === 'slow logins') return { forMs, delayMs: oneOf(200, 600, 2_000, 6_000) };
  return kind === 'slow network' ? { forMs, delayMs: oneOf(80, 300, 1_400) } : { forMs };
}

function counted(kind: (typeof COUNTED_FAULTS)[number]) {
  if (kind === 'burst') return { count: oneOf(4, 10, 40) };
  return { count: kind === 'lost logins' ? oneOf(1, 2, 3) : oneOf(1, 2, 3, 99) };
}

const faults = [
  ...TIMED_FAULTS.map((kind) => fc.record({ kind: fc.constant(kind), afterMs, ...timed(kind) })),
  ...COUNTED_FAULTS.map((kind) => fc.record({ kind: fc.constant(kind), afterMs, ...counted(kind) })),
];

export const schedules: fc.Arbitrary<Schedule> = fc.record({
  poolSize: oneOf(4, 1, 2, 10),
  callEveryMs: oneOf(200, 50, 700),
  timeoutMs: oneOf(2_000, 1_000, 5_000),
  roundTripMs: oneOf(2, 10),
  priority: oneOf('normal', 'blocking'),
  faults: fc.array(fc.oneof(...faults), { minLength: 1, maxLength: 8 }),
  closesEarly: fc.nat(7).map((eighth) => eighth === 7),
});
