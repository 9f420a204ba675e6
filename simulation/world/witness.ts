import { didNotRun, isLockError } from '../../libs/distributed-lock/src/core/index.js';
import type { Story } from './story.js';
import type { World } from './world.js';

/** One line of the timeline. */
export interface Note {
  readonly atMs: number;
  readonly who: string;
  readonly text: string;
}

/** A promise of the library that was not kept. */
export interface Broken {
  readonly atMs: number;
  readonly promise: string;
  readonly details: string;
}

/** A request of a user. */
export interface Call {
  readonly who: string;
  readonly life: number;
  readonly what: string;
  /** How often its work has begun. */
  begun: number;
}

/** An error that the work of a user throws on purpose. */
export class Declined extends Error {}

export const NOTHING_LOST = 'without a fault, nothing is lost';

/** Sees everything in true time, and compares it with what the library promises. */
export class Witness {
  readonly notes: Note[] = [];
  broken: Broken | undefined;
  /** Calls that have not ended. */
  readonly open = new Set<Call>();
  readonly #last = new Map<string, string>();
  /** When a thing has first followed another one. */
  readonly #successions = new Map<string, Map<string, number>>();

  constructor(
    readonly world: World,
    private readonly story: Story,
    readonly takesNotes: boolean,
  ) {}

  note(who: string, text: () => string): void {
    if (this.takesNotes) this.notes.push({ atMs: this.world.nowMs, who, text: text() });
  }

  /** @param what happened to the thing `about`; what follows on what makes a situation */
  saw(about: string, what: string): void {
    const last = this.#last.get(about) ?? '';
    this.#last.set(about, what);
    let next = this.#successions.get(last);
    if (!next) this.#successions.set(last, (next = new Map<string, number>()));
    if (!next.has(what)) next.set(what, this.world.nowMs);
  }

  /** Which things have followed each other, and when that was first so. */
  get situations(): ReadonlyMap<string, number> {
    const all = [...this.#successions].flatMap(([last, next]) =>
      [...next].map(([what, atMs]) => [`${last} > ${what}`, atMs] as const),
    );
    return new Map(all.sort(([, one], [, other]) => one - other));
  }

  /** Ends the run if `holds` is false. */
  expect(holds: boolean, promise: string, details: () => string): void {
    if (holds || this.broken) return;
    this.broken = { atMs: this.world.nowMs, promise, details: details() };
    this.note('', () => `BROKEN: ${promise}. ${details()}`);
    this.world.isOver = true;
  }

  /** True if nothing goes wrong in this story at all. */
  get isCalm(): boolean {
    return this.hasNoFaults && this.story.graceShare === undefined;
  }

  /** A graceful shutdown is not a fault. */
  get hasNoFaults(): boolean {
    return Object.keys(this.story.faults).length === 0 && !this.story.acts?.length;
  }

  /** Checks a call that has given up on an unavailable server after `waitedMs`. */
  expectPatience({ who, what }: Call, waitedMs: number): void {
    this.expect(
      waitedMs >= (this.story.outageWaitMs ?? 0) - 1,
      'a call waits for an unavailable store for all of outageWaitMs',
      () => `${who}: ${what} gave up after ${Math.round(waitedMs)} ms`,
    );
  }

  /** Looks at the error that a call ended with. */
  judge(call: Call, error: unknown): void {
    if (error instanceof Declined) return;
    const { what, begun } = call;
    const message = error instanceof Error ? `${error.name}: ${error.message}` : String(error);
    this.expect(
      isLockError(error),
      'a call ends with an error of the library, or with its own',
      () => `${what} ended with ${error instanceof Error ? (error.stack ?? message) : message}`,
    );
    this.expect(
      !didNotRun(error) || begun === 0,
      'work that has begun is never called "not started"',
      () => `${what} had begun. ${message}`,
    );
    const { code } = error as { code?: string };
    const isExpected = ['LOCK_TIMEOUT', 'IDEMPOTENCY_IN_PROGRESS'].includes(code ?? '');
    this.expect(!this.isCalm || isExpected, NOTHING_LOST, () => `${what}: ${message}`);
  }
}
