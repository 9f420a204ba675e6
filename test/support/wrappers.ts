// Stand-ins for what other libraries put around a method or a provider: tracing, retries and timeouts.

import 'reflect-metadata';

type Method = (this: unknown, ...args: unknown[]) => unknown;

function withMetadataOf(method: Method, wrapper: Method): Method {
  for (const key of Reflect.getMetadataKeys(method) as unknown[])
    Reflect.defineMetadata(key, Reflect.getMetadata(key, method), wrapper);
  return Object.defineProperty(wrapper, 'name', { value: method.name });
}

/** A method decorator that passes each call to `around`. `proceed` calls the method, by default with the same arguments. */
export function Around(
  around: (proceed: (args?: unknown[]) => unknown, args: unknown[]) => unknown,
): MethodDecorator {
  return (_target, _name, descriptor) => {
    const method = descriptor.value as Method;
    descriptor.value = withMetadataOf(method, function (...args) {
      return around((given = args) => method.apply(this, given), args);
    }) as never;
  };
}

export const PassThrough = (): MethodDecorator => Around((proceed) => proceed());

export function Retry(attempts: number, delayMs: number): MethodDecorator {
  return Around(async (proceed) => {
    for (let attempt = 1; ; attempt += 1) {
      try {
        return await proceed();
      } catch (error) {
        if (attempt === attempts) throw error;
        await new Promise((resolve) => setTimeout(resolve, delayMs));
      }
    }
  });
}

/** Rejects after `ms`. The method keeps running. */
export function TimeLimit(ms: number): MethodDecorator {
  return Around((proceed) => {
    let timer: NodeJS.Timeout;
    const timeout = new Promise((_, reject) => (timer = setTimeout(reject, ms, new Error('timed out'))));
    return Promise.race([proceed(), timeout]).finally(() => clearTimeout(timer));
  });
}

/** For Nest's option `instrument`. As with tracing agents, each provider is a proxy whose methods are wrappers. */
export function instanceDecorator(instance: unknown): unknown {
  if (typeof instance !== 'object' || instance === null || instance instanceof Map) return instance;
  const wrappers = new Map<Method, Method>();
  return new Proxy(instance, {
    get(target, name) {
      const value: unknown = Reflect.get(target, name);
      if (typeof value !== 'function' || /^class\b/.test(String(value))) return value;
      const method = value as Method;
      if (!wrappers.has(method))
        wrappers.set(
          method,
          withMetadataOf(method, (...args) => method.apply(target, args)),
        );
      return wrappers.get(method);
    },
  });
}
