import 'reflect-metadata';

/** A decorator as another library would write it: it wraps the method, and passes on its arguments and metadata. */
export function PassThrough(): MethodDecorator {
  return (_target, _name, descriptor) => {
    const { value: original } = descriptor as { value?: (...args: unknown[]) => unknown };
    if (!original) return;
    const wrapper = function (this: unknown, ...args: unknown[]): unknown {
      return original.apply(this, args);
    };
    for (const key of Reflect.getMetadataKeys(original) as unknown[])
      Reflect.defineMetadata(key, Reflect.getMetadata(key, original), wrapper);
    descriptor.value = wrapper as never;
  };
}
