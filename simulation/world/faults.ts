import type { Dice } from './dice.js';
import type { Machine } from './machine.js';
import type { FaultKind, Story } from './story.js';

/** Something that goes wrong around one message. */
export interface Fault {
  /** `m2:17`: the 17th message of the second machine. */
  readonly id: string;
  readonly kind: FaultKind;
  readonly forMs: number;
  /** When it strikes, as a share of the way of the message: 0 as it leaves, 1 as the response arrives. */
  readonly at: number;
}

/** Says what goes wrong. Each message has dice of its own, so without one fault the others stay as they are. */
export class Faults {
  /** Those that have struck, in order. */
  readonly struck: string[] = [];
  readonly #rates: readonly (readonly [FaultKind, number])[];
  readonly #only: ReadonlySet<string> | undefined;

  constructor(private readonly story: Story) {
    this.#rates = Object.entries(story.faults) as [FaultKind, number][];
    this.#only = story.only && new Set(story.only);
  }

  /** What happens to the message that `machine` sends now. */
  next(machine: Machine, dice: Dice): Fault | undefined {
    if (machine.world.nowMs >= this.story.calmAtMs) return undefined;
    let left = dice.next();
    for (const [kind, rate] of this.#rates) {
      left -= rate;
      if (left >= 0) continue;
      const id = `m${machine.index + 1}:${machine.sent}`;
      if (this.#only && !this.#only.has(id)) return undefined;
      this.struck.push(id);
      return {
        id,
        kind,
        forMs: this.story.ttlMs * dice.spread(0.05, 4),
        at: dice.pick([0, 1, dice.next() * 3]),
      };
    }
    return undefined;
  }
}
