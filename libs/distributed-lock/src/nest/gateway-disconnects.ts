// Makes the shutdown wait for the `handleDisconnect` methods of WebSocket gateways. `LockLifecycle` calls it.

import type { ModulesContainer } from '@nestjs/core';

import type { Lifecycle } from '../core/index.js';
import { copyMetadata } from './framework/copy-metadata.js';
import { isGateway, providersOf } from './framework/nest-internals.js';

type Handler = (...args: unknown[]) => unknown;

const wrappers = new WeakSet<Handler>();
/** A property of the gateway, so that it is found through a proxy too, as under Nest's option `instrument`. */
const LIFECYCLE = Symbol('lifecycle');

/**
 * Runs `handleDisconnect` of every gateway as admitted work, which a drain waits for and does not reject. Nest does not
 * await it, and no other replica can clean up after a socket of this one.
 *
 * Nest binds the method before it calls any hook. So call this twice: at construction for the classes, and at bootstrap for the instances.
 */
export function admitDisconnects(modules: ModulesContainer, lifecycle: Lifecycle): void {
  for (const { metatype, instance } of providersOf(modules)) {
    if (typeof metatype !== 'function' || !isGateway(metatype)) continue;
    if (instance) Reflect.defineProperty(instance, LIFECYCLE, { value: lifecycle, configurable: true });
    const prototype = metatype.prototype as { handleDisconnect?: Handler };
    const handler = prototype.handleDisconnect;
    if (handler && !wrappers.has(handler)) prototype.handleDisconnect = admitted(handler);
  }
}

function admitted(handler: Handler): Handler {
  const wrapper = new Proxy(handler, {
    apply(_, gateway: { readonly [LIFECYCLE]?: Lifecycle } | undefined, args: unknown[]): unknown {
      const run = (): unknown => handler.apply(gateway, args);
      const lifecycle = gateway?.[LIFECYCLE];
      return lifecycle ? lifecycle.runAdmitted(run) : run();
    },
  });
  copyMetadata(handler, wrapper);
  wrappers.add(wrapper);
  return wrapper;
}
