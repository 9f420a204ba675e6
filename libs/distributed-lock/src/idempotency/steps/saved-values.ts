// Converts the results of steps and transactions to text, and back for a rerun.

import { LockConfigInvalidError } from '../../core/index.js';
import type { ClassFinder } from '../result-classes/known-class.js';
import { fromPartialCopy, toPartialCopy } from '../serialization/partial-copy.js';
import {
  fromTypedJson,
  toTypedJson,
  type MarkingOptions,
  type ResultClasses,
} from '../serialization/typed-json.js';

export class SavedValues {
  constructor(
    private readonly classes: ResultClasses,
    private readonly known: ClassFinder,
  ) {}

  /** @throws {TypeError | RangeError} an equal value could not be replayed, or the text is too long */
  ofStep(value: unknown, maxBytes: number): string {
    return requireWithin(toTypedJson(value, { ...this.#within(maxBytes), toReturn: true }), maxBytes);
  }

  /** The data of a result that {@link ofStep} rejects for its classes or functions. Undefined if that cannot be stored either. */
  copyOfStep(value: unknown, maxBytes: number): string | undefined {
    try {
      return requireWithin(toPartialCopy(value, this.#within(maxBytes)), maxBytes);
    } catch {
      return undefined; // The caller reports why the result itself cannot be stored.
    }
  }

  /**
   * Instances of unknown classes become plain objects. Most of these results are those of a driver, which the method
   * ignores, so they must not stop a rerun. Undefined if even that is impossible.
   */
  ofTransaction(value: unknown, maxBytes: number): string | undefined {
    try {
      return requireWithin(toTypedJson(value, this.#within(maxBytes)), maxBytes);
    } catch {
      return undefined; // A rerun gets `unreadableResult()`.
    }
  }

  /** @throws {TypeError} it contains a class that is no longer registered */
  revive(text: string): unknown {
    return fromTypedJson(text, this.classes, this.known);
  }

  /** @param onMissing returns the error to throw if the method reads what the copy lacks */
  reviveCopy(text: string, onMissing: (what: string) => Error): unknown {
    return fromPartialCopy(text, this.classes, this.known, onMissing);
  }

  #within(maxBytes: number): MarkingOptions & { readonly known: ClassFinder } {
    const { classes, known } = this;
    return { classes, known, maxLength: Math.max(0, maxBytes), limitedBy: 'maxResultBytes' };
  }
}

function requireWithin(text: string, maxBytes: number): string {
  const bytes = Buffer.byteLength(text);
  if (bytes <= maxBytes) return text;
  throw new RangeError(`It has ${bytes} bytes, and ${Math.max(0, maxBytes)} are left of maxResultBytes.`);
}

/** Stands in for the result of a transaction that could not be stored. It throws only if the method reads it. */
export function unreadableResult(name: string): unknown {
  return new Proxy(
    {},
    {
      get(_, property): undefined {
        if (property === 'then') return undefined;
        throw new LockConfigInvalidError(
          `The transaction "${name}" was committed by an earlier attempt, and its result could not be stored. Return plain data from it.`,
        );
      },
    },
  );
}
