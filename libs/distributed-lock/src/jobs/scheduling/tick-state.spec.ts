import {
  COMPLETION,
  derive,
  GLANCE,
  HAS_RETENTION_PROOF,
  STATE,
  WAS_STARTED,
  type DecisionTable,
  type Fact,
  type Facts,
} from './tick-state.js';

function decide<Result>(table: DecisionTable<Result>, present: readonly Fact[]) {
  let known: Facts = {};
  for (;;) {
    const next = derive(table, known);
    if ('result' in next) return { result: next.result, reads: Object.keys(known) };
    known = { ...known, [next.read]: present.includes(next.read) };
  }
}

describe('the state of a tick', () => {
  it.each<[Fact[], string]>([
    [[], 'unknown'],
    [['locked'], 'running'],
    [['locked', 'done', 'failed'], 'running'],
    [['locked', 'succeeded'], 'done'],
    [['succeeded', 'failed', 'failing', 'missed', 'paused'], 'done'],
    [['succeeded', 'handled'], 'handled'],
    [['handled', 'failed'], 'failed'],
    [['failed kept'], 'failed'],
    [['done', 'failing'], 'failed'],
    [['done', 'missed'], 'ended'],
    [['former done'], 'ended'],
    [['former done', 'split'], 'unknown'],
    [['former done', 'split', 'done'], 'ended'],
    [['done', 'paused'], 'paused'],
    [['ended', 'paused'], 'paused'],
    [['ended', 'paused', 'failing'], 'failed'],
    [['paused', 'begun', 'retained'], 'missed'],
    [['missed', 'ended'], 'missed'],
    [['due', 'begun', 'retained', 'may start late'], 'missed'],
    [['due', 'retained', 'may start late'], 'running'],
    [['due', 'ended', 'retained', 'may start late'], 'running'],
    [['due', 'retained'], 'missed'],
    [['due', 'begun', 'failing'], 'unknown'],
    [['due', 'begun', 'ended'], 'ended'],
  ])('with %j is %s', (present, state) => {
    expect(decide(STATE, present).result).toBe(state);
  });

  it.each<[Fact[], string]>([
    [
      ['retained'],
      'locked, succeeded, failed, failed kept, former done, done, missed, retained, begun, due, ended, paused',
    ],
    [['former done'], 'locked, succeeded, failed, failed kept, former done, split, failing, paused'],
    [['locked'], 'locked, succeeded'],
  ])('with %j is read in the order %s', (present, order) => {
    expect(decide(STATE, present).reads.join(', ')).toBe(order);
  });
});

it.each<[Fact[], string, boolean]>([
  [[], 'open', false],
  [['missed'], 'open', false],
  [['due'], 'open', true],
  [['ended'], 'open', true],
  [['done'], 'done', true],
  [['due', 'succeeded'], 'succeeded-without-done', true],
  [['has former name', 'done'], 'done-as-renamed', true],
  [['has former name', 'former done'], 'done', true],
  [['has former name', 'former done', 'split'], 'open', false],
  [['has former name', 'former done', 'split', 'done'], 'done', true],
])('a tick with %j is %s, and was started: %s', (present, completion, wasStarted) => {
  expect(decide(COMPLETION, present).result).toBe(completion);
  expect(decide(WAS_STARTED, present).result).toBe(wasStarted);
});

it.each<[Fact[], boolean]>([
  [['paused'], false],
  [['failed kept'], true],
  [['paused kept'], true],
  [['failed kept', 'failed'], false],
  [['paused kept', 'failed'], false],
])('a tick with %j has proof that its records last: %s', (present, hasProof) => {
  expect(decide(HAS_RETENTION_PROOF, present).result).toBe(hasProof);
});

it.each<[Fact[], string]>([
  [[], 'open'],
  [['ended'], 'open'],
  [['done'], 'unclear'],
  [['succeeded'], 'unclear'],
  [['done', 'succeeded'], 'over'],
  [['has former name', 'former done'], 'unclear'],
  [['has former name', 'done', 'succeeded'], 'unclear'],
  [['has former name', 'former done', 'done', 'ended'], 'over'],
])('at a glance, a tick with %j is %s', (present, glance) => {
  expect(decide(GLANCE, present).result).toBe(glance);
});
