// Converts the error of a refused step or a failed transaction to text, and back for a rerun.

import type { SavedError } from '../journal/saved-call.js';
import type { ErrorClass } from '../options/step-options.js';
import { fromTypedJson, isReturnable, toTypedJson, type ResultClasses } from '../serialization/typed-json.js';

/**
 * The longest error property that is stored; longer properties are dropped. An SDK's error may contain the whole
 * response, whereas its codes and messages are short.
 */
const MAX_PROPERTY_LENGTH = 1_000;
/**
 * The length at which a stored error message is truncated. It is generous, because a method may pass the message to a
 * step, whose input must be the same in a rerun.
 */
const MAX_MESSAGE_LENGTH = 10_000;

/**
 * How closely the error that the method gets matches the error that the step originally threw. A rerun gets a copy,
 * which may have lost its class.
 *
 * - `same-class`: the original error, or a copy with the same class.
 * - `listed-class`: a copy with a class from `refusals`. Either the original had a subclass of that class, or an
 * operator has marked the step as refused.
 * - `plain-error`: a copy that is a plain `Error`.
 */
export type Likeness = 'same-class' | 'listed-class' | 'plain-error';

export class SavedRefusals {
  /**
   * @param classes the call's option `classes`
   *
   * @param listed further classes that can be restored, such as those in the step's option `refusals`
   */
  constructor(
    private readonly classes: ResultClasses,
    private readonly listed: readonly ErrorClass[],
  ) {}

  save(error: unknown): SavedError {
    const { classes } = this;
    const { constructor, message, name } = Object(error) as Partial<Error>;
    const text = typeof message === 'string' ? message.slice(0, MAX_MESSAGE_LENGTH) : undefined;
    // Raise the length limit of a stored error property by the length of the message, because a property may repeat the
    // message, as `response` of Nest's exceptions does.
    const maxLength = MAX_PROPERTY_LENGTH + JSON.stringify(text ?? '').length;
    // A `catch` tests the code, which may be a getter, as in a `DOMException`.
    const code = codeOf(Object(error) as object);
    const all = { ...(error as object), ...code, name, message: text ?? message };
    const properties = Object.entries(all).filter(([, value]) => isReturnable(value, classes, maxLength));
    const registered = Object.entries(classes).find(([, { type }]) => type === constructor)?.[0];
    const bases = this.listed.filter((type) => error instanceof type);
    const nearest = bases.find((type) => !bases.some((other) => other.prototype instanceof type));
    return {
      className: registered ?? constructor?.name ?? '',
      listedClass: nearest?.name,
      properties: toTypedJson(Object.fromEntries(properties), { classes }),
    };
  }

  /** @param nested further properties of the copy, such as its `cause` */
  revive(saved: SavedError, nested: object = {}): Error {
    // The properties are assigned before the class is set, because the class may have getters with their names.
    const error = Object.assign(new Error(), fromTypedJson(saved.properties, this.classes), nested);
    const prototype = (this.#ownClassOf(saved) ?? this.#listedClassOf(saved))?.prototype as
      object | undefined;
    if (prototype) Object.setPrototypeOf(error, prototype);
    if (!('code' in error) || codeOf(error)) return error;
    // An earlier release has not stored the code, and the getter of the class fails on a copy.
    const value = error instanceof DOMException ? new DOMException('', error.name).code : undefined;
    return Object.defineProperty(error, 'code', { value, writable: true, configurable: true });
  }

  /** How closely the error that {@link revive} would return matches the class of the original. */
  likenessOf(saved: SavedError): Likeness {
    const { className } = saved;
    if (className === Error.name || Object.hasOwn(this.classes, className) || this.#ownClassOf(saved))
      return 'same-class';
    return this.#listedClassOf(saved) ? 'listed-class' : 'plain-error';
  }

  #ownClassOf({ className }: SavedError): { readonly prototype: unknown } | undefined {
    return this.classes[className]?.type ?? this.#listedAs(className);
  }

  #listedClassOf({ listedClass, isByOperator }: SavedError): ErrorClass | undefined {
    return isByOperator ? this.listed[0] : this.#listedAs(listedClass);
  }

  /**
   * Returns the class with this name among the constructor's `listed` classes. Undefined if there is none, or if two
   * have the name, as after minification.
   */
  #listedAs(name: string | undefined): ErrorClass | undefined {
    const [only, another] = new Set(this.listed.filter((type) => name && type.name === name));
    return another ? undefined : only;
  }
}

/** Undefined if the error has no code that can be read. */
function codeOf(error: object): { readonly code: unknown } | undefined {
  try {
    return 'code' in error ? { code: error.code } : undefined;
  } catch {
    return undefined; // The getter needs private state that this object lacks.
  }
}
