import { SEED } from '../../../../support/seed.js';
import { collectWarnings } from '../warnings.js';
import { programCount, sized } from '../../../../support/suites.js';
import { PayoutScenario } from './payouts.js';
import { Scenario } from './scenario.js';

const PROGRAMS = programCount({ short: 80, full: 600 });
const REACHES_RARE_OUTCOMES = sized({ short: false, full: true });
const TIMEOUT_MS = 300_000 + 500 * PROGRAMS;

collectWarnings();

/**
 * Runs `count` generated scenarios. Returns the shortest trace for each rule that was broken, and all outcomes that
 * occurred.
 */
async function explore<S extends Scenario | PayoutScenario>(
  Kind: new (seed: number, changes: object) => S,
  count: number,
  run: (scenario: S) => Promise<void>,
) {
  const examples: Record<string, string> = {};
  const seen = new Set<string>();
  for (let seed = SEED * 1_000_000; seed < SEED * 1_000_000 + count; seed += 1) {
    const scenario = new Kind(seed, JSON.parse(process.env['ONLY'] ?? '{}'));
    await run(scenario).finally(() => scenario.stop());
    const story = [`seed ${seed}: ${JSON.stringify(scenario.program)}`, ...scenario.world.trace].join('\n');
    for (const rule of scenario.violations)
      if (story.length < (examples[rule]?.length ?? Infinity)) examples[rule] = story;
    for (const one of scenario.seen) seen.add(one);
  }
  return { examples, seen: [...seen] };
}

it(
  'generated payments lose no money, and each ends or is listed with a reason',
  async () => {
    const { examples, seen } = await explore(Scenario, PROGRAMS, (scenario) => scenario.run());
    expect(examples).toEqual({});
    const told = ['paid', 'card_declined', 'payment required', 'sold out', 'IDEMPOTENCY_UNFINISHED'];
    const undone = ['booking failed by throwing', 'booking failed at COMMIT'];
    const reasons = ['no-recover', 'refused', 'refusal-final', 'step-missed'];
    const expected = REACHES_RARE_OUTCOMES ? [...told, ...undone, ...reasons] : told;
    expect(seen).toEqual(expect.arrayContaining(expected));
  },
  TIMEOUT_MS,
);

it(
  'generated payouts in parallel branches pay each seller once, and end unless their path has changed',
  async () => {
    const { examples, seen } = await explore(PayoutScenario, PROGRAMS / 2, (scenario) => scenario.run());
    expect(examples).toEqual({});
    expect(seen).toEqual(
      expect.arrayContaining(REACHES_RARE_OUTCOMES ? ['step-missed', 'overtaken'] : ['step-missed']),
    );
  },
  TIMEOUT_MS,
);

it(
  'a recovery books nothing twice after the store has lost the end of a generated payment',
  async () => {
    const { examples } = await explore(Scenario, PROGRAMS / 5, (scenario) => scenario.runWithLoss());
    expect(examples).toEqual({});
  },
  TIMEOUT_MS,
);
