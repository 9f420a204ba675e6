// The calls that wait for their recovery in this process, with one queue for each method. `Sweeps` fills it.

import type { JournalPosition } from '../store/journal-store.js';

/** Bounds the memory. A call that is not queued stays in the store, and a later sweep takes it again. */
const MAX_WAITING = 50_000;

/** Recovers one call, and never rejects. It may free its slot before it ends. */
type Visit = (method: string, position: JournalPosition, freeSlot: () => void) => Promise<void>;

interface MethodQueue {
  /** By id, in the order of their arrival. */
  readonly waiting: Map<string, JournalPosition>;
  running: number;
}

export class RecoveryQueue {
  /** The method whose turn is next comes first. */
  readonly #methods = new Map<string, MethodQueue>();
  #running = 0;

  constructor(
    private readonly slots: { readonly perMethod: number; readonly total: number },
    private readonly visit: Visit,
  ) {}

  /** The number of waiting calls of this method. */
  lengthOf(method: string): number {
    return this.#methods.get(method)?.waiting.size ?? 0;
  }

  /** Visits the call as soon as there is a slot. A call that waits already keeps its place. */
  add(method: string, { id, fence, version }: JournalPosition): void {
    const queue = this.#methods.getOrInsertComputed(method, () => ({ waiting: new Map(), running: 0 }));
    if (queue.waiting.size < MAX_WAITING || queue.waiting.has(id))
      queue.waiting.set(id, { id, fence, version });
    this.#startNext();
  }

  /** Drops the waiting calls. */
  clear(): void {
    for (const { waiting } of this.#methods.values()) waiting.clear();
  }

  #startNext(): void {
    if (this.#running >= this.slots.total) return;
    for (const [method, queue] of this.#methods) {
      if (queue.running >= this.slots.perMethod) continue;
      const [position] = queue.waiting.values();
      if (position) return this.#start(method, queue, position);
    }
  }

  #start(method: string, queue: MethodQueue, position: JournalPosition): void {
    queue.waiting.delete(position.id);
    queue.running += 1;
    this.#running += 1;
    let hasSlot = true;
    const freeSlot = (): void => {
      if (!hasSlot) return;
      hasSlot = false;
      queue.running -= 1;
      this.#running -= 1;
      this.#methods.delete(method);
      if (queue.running + queue.waiting.size > 0) this.#methods.set(method, queue);
      this.#startNext();
    };
    void this.visit(method, position, freeSlot).then(freeSlot);
  }
}
