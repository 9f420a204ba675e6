// Changes a note of the process registry by compare-and-swap. The history and the pauses of jobs are such notes.

import type { LockStore, ProcessRegistry } from './store.js';

export type Notes = Required<Pick<ProcessRegistry, 'readNote' | 'swapNote'>>;

interface NoteUpdate {
  readonly id: string;
  readonly keepForMs: number;
  readonly timeoutMs: number;
  readonly maxWrites: number;
  /** The text that the note probably has. If that is right, it saves a read. */
  readonly expected?: string | null | undefined;
}

/** Undefined if the store keeps no notes. */
export function notesOf({ board }: Pick<LockStore, 'board'>): Notes | undefined {
  return board?.readNote && board.swapNote ? (board as Notes) : undefined;
}

/**
 * Returns the text that contains the change.
 *
 * @param change returns undefined once the text contains the change
 */
export async function updateNote(
  notes: Notes,
  { id, keepForMs, timeoutMs, maxWrites, expected }: NoteUpdate,
  change: (text: string | null) => string | undefined,
): Promise<string | null> {
  for (let writes = 0; writes < maxWrites; writes += 1) {
    const guess = writes === 0 ? expected : undefined;
    const before = guess ?? (await notes.readNote(id, timeoutMs));
    const text = change(before);
    if (text === undefined && !guess) return before;
    if (text !== undefined && (await notes.swapNote({ id, text, keepForMs }, before, timeoutMs))) return text;
  }
  throw new Error('Too many other changes came first.');
}
