import { byId, make, put } from './elements.js';
import { lostBy, MINUTE_MS, waitedBy, type Minute } from './minute.js';
import { euros, seconds } from './words.js';
import { record } from './record.js';

const LOCKS = { bare: 'Only a TTL', checks: 'Checks first', fenced: 'With a fence' } as const;
const TTLS_MS = [1_000, 2_000, 4_000, 7_000, 10_000];
/** Each bar is the average of so many minutes. */
const MINUTES = 60;
const PART_MS = 12;

interface Bar {
  /** Once money was lost in a minute, its seed is that of such a minute. */
  readonly minute: Pick<Minute, 'lock' | 'ttlMs'> & { seed: number };
  readonly button: HTMLButtonElement;
  count: number;
  lost: number;
  waitedMs: number;
}

/** What each lock costs with each ttl, in money and in time: the answer to "why not a longer ttl?". */
export class Costs {
  readonly #bars: Bar[] = [];
  #settings: Minute | undefined;
  #isSeen = false;
  #isAtWork = false;

  constructor(watch: (minute: Bar['minute']) => void) {
    for (const [lock, name] of Object.entries(LOCKS) as [Minute['lock'], string][]) {
      const chart = make('div', 'chart', `<h3>${name}</h3><div></div>`);
      for (const ttlMs of TTLS_MS) {
        const button = make(
          'button',
          '',
          `<span class="up"><b></b><i></i></span><span class="ttl">${seconds(ttlMs)}</span><span class="down"><i></i><b></b></span>`,
        );
        const minute = { lock, ttlMs, seed: 1 };
        button.onclick = () => watch(minute);
        chart.lastElementChild?.append(button);
        this.#bars.push({ minute, button, count: 0, lost: 0, waitedMs: 0 });
      }
      byId('costs').lastElementChild?.append(chart);
    }
    new IntersectionObserver(([entry]) => {
      this.#isSeen = entry?.isIntersecting ?? false;
      this.#goOn();
    }).observe(byId('costs'));
  }

  /** Begins again if workers freeze for longer now, or if more responses get lost. */
  use(settings: Minute): void {
    const { freezeMs, lostPercent } = this.#settings ?? {};
    if (settings.freezeMs === freezeMs && settings.lostPercent === lostPercent) return;
    this.#settings = settings;
    for (const bar of this.#bars) Object.assign(bar, { count: 0, lost: 0, waitedMs: 0 });
    this.#goOn();
  }

  #goOn(): void {
    if (!this.#isSeen || this.#isAtWork) return;
    this.#isAtWork = true;
    requestAnimationFrame(() => {
      this.#isAtWork = false;
      const untilMs = performance.now() + PART_MS;
      let next: Bar | undefined;
      while ((next = this.#nextBar()) && performance.now() < untilMs) this.#add(next);
      if (next) this.#goOn();
    });
  }

  #nextBar(): Bar | undefined {
    const fewest = this.#bars.reduce((one, other) => (other.count < one.count ? other : one));
    return this.#settings && fewest.count < MINUTES ? fewest : undefined;
  }

  #add(bar: Bar): void {
    const { minute, button } = bar;
    bar.count += 1;
    const tape = record({ ...(this.#settings as Minute), ...minute, seed: bar.count, quietMs: 0, acts: [] });
    const lostNow = lostBy(tape, MINUTE_MS);
    if (lostNow > 0) minute.seed = bar.count;
    bar.lost += lostNow;
    bar.waitedMs += waitedBy(tape, MINUTE_MS);
    const [lost, waitedMs] = [Math.round(bar.lost / bar.count), Math.round(bar.waitedMs / bar.count)];
    button.classList.toggle('bad', lost > 0);
    button.style.setProperty('--lost', String(Math.min(1, lost / 600)));
    button.style.setProperty('--waited', String(Math.min(1, waitedMs / 30_000)));
    const [up, down] = button.querySelectorAll('b');
    if (up && down) {
      put(up, euros(lost));
      put(down, `${Math.round(waitedMs / 1_000)} s`);
    }
    button.ariaLabel = `${LOCKS[minute.lock]}, ${seconds(minute.ttlMs)}: ${euros(lost)} lost, ${Math.round(waitedMs / 1_000)} seconds waited. Watch one.`;
  }
}
