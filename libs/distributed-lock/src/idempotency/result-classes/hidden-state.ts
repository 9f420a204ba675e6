// Detects instances with state outside their enumerable properties, by reading the source of their class.
// typed-json.ts, entities.ts and advice.ts call it.

/** Finds `this.#cents`, and what compilers make of it for older engines. */
const PRIVATE_FIELD = /\.#[\w$]|class_?private_?field|__privateGet/i;
/** A built-in method reads internal slots. One that passes `this` on may read a `WeakMap`. */
const OTHER_STATE = /\[native code\]|(?<!\breturn |\.\.\.)\bthis\b(?!\s*\??[.[])/;

export function hasPrivateFields(type: unknown): boolean {
  for (let one = type; typeof one === 'function'; one = Object.getPrototypeOf(one))
    if (PRIVATE_FIELD.test(sourceOf(one))) return true;
  return false;
}

/** Data transfer objects have no methods or getters, so nothing could read hidden state. */
export function mayHideState(instance: object): boolean {
  const methods = methodsOf(instance);
  if (methods.length === 0) return false;
  if (Reflect.ownKeys(instance).length > Object.keys(instance).length) return true;
  return hasPrivateFields(instance.constructor) || methods.some((one) => OTHER_STATE.test(sourceOf(one)));
}

/** The methods and getters in the prototype chain, without those of `Object`. */
function methodsOf(instance: object): unknown[] {
  const prototype = Reflect.getPrototypeOf(instance);
  if (!prototype || !Reflect.getPrototypeOf(prototype)) return [];
  const own = Reflect.ownKeys(prototype)
    .filter((name) => name !== 'constructor')
    .map((name) => Reflect.getOwnPropertyDescriptor(prototype, name))
    .map((member): unknown => member?.get ?? member?.value);
  return [...own.filter((one) => typeof one === 'function'), ...methodsOf(prototype)];
}

function sourceOf(code: unknown): string {
  return Function.prototype.toString.call(code);
}
