// Counts the presumptions that fail consecutively, for `SingleSaves`. Each costs a statement, and some always fail:
// those of code that inserts with `save({ id, … })`, or that copies a whole row. Both ways to save give the same
// result, so this decides only about speed.

const MISMATCHES_BEFORE_PAUSE = 8;
/** During a pause, one of this many saves tries again. */
const PAUSE_LENGTH = 64;
const MOST_CONDITIONS = 1_000;

export class Mismatches {
  /** By condition: the saves since its last match. */
  readonly #streaks = new Map<string, number>();

  /** Counts a skipped attempt too. */
  shouldSkip(condition: string): boolean {
    const streak = this.#streaks.size > 0 ? (this.#streaks.get(condition) ?? 0) : 0;
    if (streak < MISMATCHES_BEFORE_PAUSE || streak % PAUSE_LENGTH === 0) return false;
    this.add(condition);
    return true;
  }

  add(condition: string): void {
    if (this.#streaks.size >= MOST_CONDITIONS) this.#streaks.clear();
    this.#streaks.set(condition, (this.#streaks.get(condition) ?? 0) + 1);
  }

  reset(condition: string): void {
    if (this.#streaks.size > 0) this.#streaks.delete(condition);
  }
}
