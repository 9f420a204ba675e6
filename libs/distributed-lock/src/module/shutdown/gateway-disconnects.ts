// Makes the shutdown wait for the `handleDisconnect` methods of WebSocket gateways. `LockLifecycle` calls it.

import type { ModulesContainer } from '@nestjs/core';

import { type Lifecycle, wrapMethod } from '../../core/index.js';
import { copyMetadata, providersOf, isGateway } from '../../nest/index.js';

type Gateway = { readonly [LIFECYCLE]?: Lifecycle; handleDisconnect: (...args: unknown[]) => unknown };

const wrappers = new WeakSet<object>();
/**
 * The key under which a gateway holds its `Lifecycle`. A property also works through a proxy, as under Nest's option
 * `instrument`.
 */
const LIFECYCLE = Symbol('lifecycle');

/**
 * Wraps `handleDisconnect` of every gateway, so that a shutdown waits for it and does not reject its lock calls. Nest
 * does not await the method, and no other replica can clean up after this replica's sockets.
 *
 * Call this twice. The call in the constructor wraps the method on each class, which must happen before Nest binds it,
 * and so before any lifecycle hook. The call at bootstrap gives each gateway instance its `Lifecycle`.
 */
export function admitDisconnects(modules: ModulesContainer, lifecycle: Lifecycle): void {
  for (const { metatype, instance } of providersOf(modules)) {
    if (typeof metatype !== 'function' || !isGateway(metatype)) continue;
    if (instance) Reflect.defineProperty(instance, LIFECYCLE, { value: lifecycle, configurable: true });
    const prototype = metatype.prototype as Gateway;
    const handler = prototype.handleDisconnect;
    if (!handler || wrappers.has(handler)) continue;
    wrapMethod(prototype, 'handleDisconnect', ({ [LIFECYCLE]: ofGateway }, handle, ...args) =>
      ofGateway ? ofGateway.runAdmitted(() => handle(...args)) : handle(...args),
    );
    copyMetadata(handler, prototype.handleDisconnect);
    wrappers.add(prototype.handleDisconnect);
  }
}
