import type { Operation, SavedCall, SavedStep } from '../journal/saved-call.js';
import { endingOf, stateAfter, type FailedRun } from './endings.js';

const DONE: SavedStep = { state: 'done', refusals: 0 };
const UNKNOWN: SavedStep = { state: 'unknown', refusals: 0 };
const REFUSED: SavedStep = {
  state: 'refused',
  refusals: 1,
  refusal: { className: 'Declined', properties: '{}' },
};
const CAUGHT: SavedStep = { ...REFUSED, caughtAt: 0 };
const RELEASE: Operation = ['transaction', 'release'];
const WALLET: Operation = ['step', 'wallet'];

const stateOf = (steps: Record<string, SavedStep>, ...afterRefusals: Operation[]) => ({
  call: { afterRefusals } as Partial<SavedCall> as SavedCall,
  steps: new Map(Object.entries(steps)),
});
const THROWN = { step: 'charge', likeness: 'same-class', isThrown: true } as const;
const runOf = (changes: Partial<FailedRun> = {}): FailedRun => ({
  reachedSteps: new Set(['fee', 'charge', 'wallet']),
  transactions: new Set(),
  hasCommitted: false,
  rejectedStep: undefined,
  hasFallenShort: false,
  isStuckAtError: false,
  hasReturned: false,
  isUndone: false,
  refusal: THROWN,
  ...changes,
});
const RESERVED = { hasCommitted: true };
const RELEASED = { hasCommitted: true, transactions: new Set(['release']) };
const MAPPED = { refusal: { ...THROWN, isThrown: false } };
const PLAIN = { refusal: { ...THROWN, likeness: 'plain-error' } } as const;
const LISTED = { refusal: { ...THROWN, likeness: 'listed-class' } } as const;

it.each([
  ['a timeout', 'unfinished', stateOf({ charge: UNKNOWN }), { refusal: undefined }],
  ["a timeout with 'reject'", 'unknown-step', stateOf({ charge: UNKNOWN }), { rejectedStep: 'charge' }],
  ['an error before the unknown step', 'step-missed', stateOf({ later: UNKNOWN }), {}],
  ['an error after a done step', 'unfinished', stateOf({ charge: DONE }), { refusal: undefined }],
  ['UndoneError', 'undone', stateOf({ charge: DONE }), { isUndone: true }],
  ['UndoneError beside an unknown step', 'unfinished', stateOf({ charge: UNKNOWN }), { isUndone: true }],
  ['a decline', 'declined', stateOf({ charge: REFUSED }), {}],
  [
    'a released decline that is mapped',
    'declined',
    stateOf({ charge: CAUGHT }, RELEASE),
    { ...RELEASED, ...MAPPED },
  ],
  ['a decline after a done step', 'refused', stateOf({ fee: DONE, charge: REFUSED }), {}],
  ['a mapped decline after a done step', 'refused', stateOf({ fee: DONE, charge: REFUSED }), MAPPED],
  [
    'an error before the release',
    'unfinished',
    stateOf({ fee: DONE, charge: REFUSED }),
    { ...RESERVED, ...MAPPED },
  ],
  [
    'a released decline after a done step',
    'refusal-final',
    stateOf({ fee: DONE, charge: CAUGHT }, RELEASE),
    RELEASED,
  ],
  ['a decline after a fallback', 'refusal-final', stateOf({ charge: CAUGHT, wallet: DONE }, WALLET), {}],
  ['another error after a fallback', 'unfinished', stateOf({ charge: CAUGHT, wallet: DONE }, WALLET), MAPPED],
  ['a decline that misses its release', 'refusal-final', stateOf({ charge: CAUGHT }, RELEASE), RESERVED],
  ['a copy without its class', 'refused', stateOf({ charge: REFUSED }), { ...RESERVED, ...PLAIN }],
  ['a copy with a base class', 'refused', stateOf({ charge: REFUSED }), { ...RESERVED, ...LISTED }],
  [
    'a released copy with a base class',
    'declined',
    stateOf({ charge: CAUGHT }, RELEASE),
    { ...RELEASED, ...LISTED },
  ],
])('a run that throws %s leaves its call %s', (_, kind, state, run) => {
  expect(endingOf(state, runOf(run)).kind).toBe(kind);
});

it('lets a retry send only those refused steps again that nothing with an effect has followed', () => {
  const state = stateOf(
    { first: CAUGHT, second: { ...CAUGHT, caughtAt: 1 }, wallet: REFUSED },
    RELEASE,
    WALLET,
  );
  const { steps } = stateAfter(state, { kind: 'refused', step: 'wallet' });
  expect([...steps.values()].map(({ caughtAt }) => caughtAt)).toEqual([0, undefined, undefined]);
});
