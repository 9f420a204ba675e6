// Exponential backoff. Every retry loop takes its delays from here, with a policy of its own.

import { random } from './platform.js';

export interface BackoffPolicy {
  readonly firstMs: number;
  /** Default: no limit. */
  readonly maxMs?: number;
  /** Default 2. */
  readonly factor?: number;
}

/** The delays of one retry loop. They have no jitter: pass them to {@link jittered} where processes could retry in step. */
export class Backoff {
  #steps = 0;

  constructor(private readonly policy: BackoffPolicy) {}

  /** Returns `firstMs`, and a longer delay at each further call. */
  nextMs(): number {
    return backoffMs(this.policy, this.#steps++);
  }

  /** Call it after a success. The next delay is `firstMs` again. */
  reset(): void {
    this.#steps = 0;
  }
}

/** The delay after `steps` increases, for a loop that counts its tries anyway. */
export function backoffMs({ firstMs, maxMs = Infinity, factor = 2 }: BackoffPolicy, steps: number): number {
  return Math.min(firstMs * factor ** steps, maxMs);
}

/** A random time between half of `delayMs` and all of it, so that many processes do not retry at the same time. */
export function jittered(delayMs: number): number {
  return delayMs * (0.5 + random() / 2);
}
