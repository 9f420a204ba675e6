import { Dice } from '../world/dice.js';
import { bundleWorld, loadWorld, type LoadedWorld } from '../load-world.js';
import { linkTo, minuteIn, printOfMinute } from './browser/link.js';
import { DEFAULTS, lostBy, MINUTE_MS, storyOf, waitedBy, type Minute } from './browser/minute.js';
import { opening } from './browser/opening.js';

/** All that the page promises: SEEDS=2000 npx jest simulation/page/minutes */
const SEEDS = Number(process.env['SEEDS'] ?? 40);
const seeds = Array.from({ length: SEEDS }, (_, i) => i + 1);
const LIMIT_MS = 90_000 + SEEDS * 1_000;

describe('a minute on the page "Break it yourself"', () => {
  let world: LoadedWorld;
  const live = (minute: Minute) => {
    const { tape, broken } = world.live(storyOf(minute));
    if (!tape) throw new Error('The story has no account.');
    return { tape, broken };
  };

  beforeAll(async () => {
    world = loadWorld(await bundleWorld());
  });

  it(
    'loses money with only a ttl, and none with a fence, with the first settings and any seed',
    () => {
      const losing = (lock: Minute['lock']): readonly number[] =>
        seeds.filter((seed) => lostBy(live({ ...DEFAULTS, lock, seed }).tape, MINUTE_MS) > 0);
      expect(losing('bare')).toEqual(seeds);
      expect(losing('fenced')).toEqual([]);
    },
    LIMIT_MS,
  );

  it(
    'loses none with a fence whatever is set, frozen, killed and cut off by hand',
    () => {
      let [lostWithout, rejected] = [0, 0];
      for (const seed of seeds) {
        const minute = anyMinute(seed);
        const { tape, broken } = live({ ...minute, lock: 'fenced' });
        expect({ link: linkTo(minute), lost: lostBy(tape, Infinity), broken }).toEqual({
          link: linkTo(minute),
          lost: 0,
          broken: undefined,
        });
        rejected += tape.steps.filter(({ what }) => what === 'is refused').length;
        lostWithout += lostBy(live(minute).tape, MINUTE_MS);
      }
      expect(rejected).toBeGreaterThan(0);
      expect(lostWithout).toBeGreaterThan(0);
    },
    LIMIT_MS,
  );

  it('loses less with a longer ttl, but never nothing, and workers wait longer for a dead holder', () => {
    const sumOf = (what: typeof lostBy, ttlMs: number): number =>
      seeds
        .slice(0, 10)
        .reduce((sum, seed) => sum + what(live({ ...DEFAULTS, ttlMs, seed }).tape, MINUTE_MS), 0);
    expect(sumOf(lostBy, 10_000)).toBeLessThan(sumOf(lostBy, 1_000) / 3);
    expect(sumOf(lostBy, 10_000)).toBeGreaterThan(0);
    expect(sumOf(waitedBy, 10_000)).toBeGreaterThan(3 * sumOf(waitedBy, 1_000));
  });

  it('leaves the trouble to the visitor for the first seconds', () => {
    const quietMs = 15_000;
    const troubles = seeds.flatMap((seed) =>
      live({ ...DEFAULTS, seed, quietMs }).tape.steps.filter(({ what }) => /freezes|dies/.test(what)),
    );
    expect(Math.min(...troubles.map(({ atMs }) => atMs))).toBeGreaterThan(quietMs);
  });

  it('has an opening story that shows the loss within half a minute, and is over within a minute', () => {
    const beats = opening((minute) => live(minute).tape);
    const secondsUntil = (end: number): number =>
      beats.slice(0, end).reduce((sum, beat) => sum + beat.seconds, 0);
    expect(secondsUntil(beats.findIndex(({ text }) => text.includes('is gone')))).toBeLessThan(30);
    expect(secondsUntil(beats.length)).toBeLessThan(60);
  });

  it('goes the same way after a link', () => {
    for (const seed of seeds.slice(0, 20)) {
      const minute = anyMinute(seed);
      const { tape } = world.live(storyOf(minuteIn(new URLSearchParams(linkTo(minute))) ?? minute));
      expect([seed, tape && printOfMinute(tape)]).toEqual([seed, printOfMinute(live(minute).tape)]);
    }
  });
});

function anyMinute(seed: number): Minute {
  const dice = new Dice(seed);
  const upTo = (most: number): number => Math.floor(dice.next() * (most + 1));
  const acts = Array.from({ length: upTo(12) }, () => ({
    atMs: upTo(MINUTE_MS - 1),
    machine: upTo(2),
    what: dice.pick(['stop', 'wake', 'kill', 'cut', 'mend'] as const),
  }));
  return {
    lock: dice.pick(['bare', 'checks', 'fenced']),
    seed,
    ttlMs: 500 + 500 * upTo(19),
    freezeMs: 500 * upTo(20),
    quietMs: 5_000 * upTo(4),
    lostPercent: 5 * upTo(10),
    acts: acts.sort((one, other) => one.atMs - other.atMs),
  };
}
