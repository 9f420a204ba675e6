// Wraps a method of one Mongoose model or schema, for the plugin.

/** Does nothing if this version of Mongoose lacks the method. `call` runs the original with the caller's arguments. */
export function wrapMethod(
  target: object,
  name: string,
  around: (call: () => unknown, self: object) => unknown,
): void {
  const original: unknown = Reflect.get(target, name);
  if (typeof original !== 'function') return;
  Reflect.set(target, name, function (this: object, ...args: unknown[]): unknown {
    return around(() => Reflect.apply(original, this, args), this);
  });
}
