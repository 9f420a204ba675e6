// The public `keepContext()`, which carries the async context through queues, limiters and event emitters. Applications
// call it.

import { AsyncResource, EventEmitter } from '../runtime/platform.js';

type Callable = (...args: unknown[]) => unknown;

const proxies = new WeakSet<object>();

/**
 * Makes a queue run each function in the async context of the call that added it. So the function sees the
 * lock, the token and the request of its own caller. Without `keepContext()`, it runs in the context of
 * whichever call happens to start it, which is often another request.
 *
 * Works for limiters (`add(fn)`, `schedule(fn)`, `limit(fn)`), for queues of functions (`push(fn)`,
 * `next(fn)`, also arrays) and for event emitters. Use the object that it returns: the one that you passed
 * stays as it was.
 *
 * It does not help where a queue passes plain data to its worker. Put lease and key into the data:
 * `push({ id, lease, key })`. Functions inside an object, such as options, stay as they are.
 *
 * @example
 * import PQueue from 'p-queue';
 *
 * const queue = keepContext(new PQueue({ concurrency: 4 }));
 * await queue.add(() => invoices.save(invoice)); // with the lock of the caller
 */
export function keepContext<T extends object>(limiter: T): T {
  if (proxies.has(limiter)) return limiter;
  const proxy = new Proxy(limiter, {
    // Getters, setters and methods run on the limiter itself, because the proxy does not have its private fields.
    get(_, name) {
      const value: unknown = Reflect.get(limiter, name, limiter);
      const own = Reflect.getOwnPropertyDescriptor(limiter, name);
      // JavaScript does not let a proxy change a read-only member, e.g. `drain` of async.
      const isReadOnly = own?.configurable === false && own.writable === false;
      if (!isFunction(value) || isReadOnly || name === 'constructor') return value;
      return new Proxy(value, { apply: (method, _self, args) => call(method, name, args) });
    },
    set: (_, name, value) => Reflect.set(limiter, name, bind(value), limiter),
    apply: (limit, self, args) => Reflect.apply(limit as Callable, self, args.map(bind)),
  });
  function call(method: Callable, name: string | symbol, args: unknown[]): unknown {
    // `wrap(fn)` of bottleneck returns a function that schedules `fn`. Each call of it has a context of its own, so `fn` is not bound here.
    if (name === 'wrap') return Reflect.apply(method, proxy, args);
    const isRemoval = name === 'off' || name === 'removeListener';
    const result = isRemoval ? remove(limiter, method, args) : Reflect.apply(method, limiter, args.map(bind));
    return result === limiter ? proxy : result;
  }
  proxies.add(proxy);
  return proxy;
}

/** Ends the messages whose cause may be a lost async context. */
export const KEEP_CONTEXT_ADVICE =
  'If a queue started this for another caller, wrap the queue where it is made: keepContext(queue).';

/** Maps each bound function to the caller's original. */
const originals = new WeakMap<Callable, Callable>();

/** As `AsyncResource.bind()`, but much faster, and a worker can still read the name and the properties of the function. */
function bind(value: unknown): unknown {
  if (Array.isArray(value)) return value.some(isFunction) ? value.map(bind) : value;
  if (!isFunction(value)) return value;
  const context = new AsyncResource('keepContext');
  const bound = new Proxy(value, {
    apply: (_, self, args: unknown[]) => context.runInAsyncScope(value, self, ...args),
  });
  originals.set(bound, value);
  return bound;
}

/** `_origin`: the function that was given to `once` of @nestjs/event-emitter. */
type Registered = Callable & { readonly _origin?: Callable };

/** Removes a listener. The caller names the function that it registered, but the emitter only knows the bound one. */
function remove(emitter: object, method: Callable, args: unknown[]): unknown {
  const [event, handler, ...rest] = args;
  const { listeners } = emitter as { listeners?: (event: unknown) => Registered[] };
  const isHandler = (one: Registered): boolean => originals.get(one._origin ?? one) === handler;
  const registered = listeners?.call(emitter, event).filter(isHandler) ?? [];
  if (registered.length === 0) return Reflect.apply(method, emitter, args);
  // If a function is registered twice, Node removes only the newest registration, and eventemitter3 removes both.
  const leaving = emitter instanceof EventEmitter ? registered.slice(-1) : registered;
  for (const one of leaving) Reflect.apply(method, emitter, [event, one, ...rest]);
  return emitter;
}

const isFunction = (value: unknown): value is Callable => typeof value === 'function';
