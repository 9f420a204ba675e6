// Reads the handlers of `@golevelup/nestjs-rabbitmq`, for the boot checks. The package is not imported, so its metadata
// and its choice of an error handler are repeated here.

import { MetadataScanner, type ModulesContainer } from '@nestjs/core';

import { providersOf } from './nest-core.js';
import { amqpConnectionsOf } from './queue-libraries.js';
import { unlessItThrows } from './unless-it-throws.js';

/** The description of the symbol under which `@RabbitSubscribe()` and `@RabbitRPC()` store their options. */
const HANDLER_OPTIONS = 'RABBIT_HANDLER';
/** The name of the package's error handler that requeues each message. */
const REQUEUE_HANDLER = 'requeueErrorHandler';

type ErrorHandler = (...args: never[]) => unknown;

interface HandlerOptions {
  readonly type?: 'subscribe' | 'rpc';
  readonly name?: string;
  readonly connection?: string;
  readonly errorBehavior?: string;
  readonly errorHandler?: ErrorHandler;
  readonly batchOptions?: { readonly errorHandler?: ErrorHandler };
}

interface ConnectionOptions {
  readonly name?: string;
  readonly registerHandlers?: boolean;
  readonly defaultHandler?: string;
  readonly handlers?: Readonly<Record<string, HandlerOptions | readonly HandlerOptions[]>>;
  readonly defaultSubscribeErrorBehavior?: string;
  readonly defaultRpcErrorHandler?: ErrorHandler;
}

/** A method that consumes a queue in this application. */
export interface RabbitHandler {
  readonly host: object;
  readonly method: string;
  /** Whether each error requeues its message at once. `chosen`: the handler's own options say so. */
  readonly requeues: 'by default' | 'chosen' | 'no';
}

export function rabbitHandlersOf(modules: ModulesContainer): RabbitHandler[] {
  const connections = amqpConnectionsOf(modules)
    .map((connection) => Reflect.get(connection, 'configuration') as ConnectionOptions | undefined)
    .filter((connection): connection is ConnectionOptions => connection?.registerHandlers === true);
  if (connections.length === 0) return [];
  const hosts = new Set(providersOf(modules).map(({ instance }): unknown => instance));
  return [...hosts].flatMap((host) => unlessItThrows(() => handlersOf(host as object, connections)) ?? []);
}

function handlersOf(host: object, connections: readonly ConnectionOptions[]): RabbitHandler[] {
  const prototype = Object.getPrototypeOf(host) as object;
  return new MetadataScanner().getAllMethodNames(prototype).flatMap((method) => {
    const target = Reflect.get(prototype, method) as object;
    const key: unknown = Reflect.getMetadataKeys(target).find(
      (one) => typeof one === 'symbol' && one.description === HANDLER_OPTIONS,
    );
    if (key === undefined) return [];
    const own = Reflect.getMetadata(key, target) as HandlerOptions;
    return connections
      .filter(({ name }) => !own.connection || own.connection === name)
      .flatMap((connection) =>
        mergedOptions(own, connection).map((options) => ({
          host,
          method,
          requeues: requeuesOf(options, connection),
        })),
      );
  });
}

/** A named handler is registered once for each of its entries in the connection's `handlers`. */
function mergedOptions(
  own: HandlerOptions,
  { handlers, defaultHandler }: ConnectionOptions,
): HandlerOptions[] {
  const name = own.name || defaultHandler;
  return name ? [handlers?.[name] ?? []].flat().map((entry) => ({ ...own, ...entry })) : [own];
}

function requeuesOf(options: HandlerOptions, connection: ConnectionOptions): RabbitHandler['requeues'] {
  const own = options.batchOptions?.errorHandler ?? options.errorHandler;
  if (own) return own.name === REQUEUE_HANDLER ? 'chosen' : 'no';
  // For an RPC handler, the connection's error handler overrides `errorBehavior`.
  if (options.type === 'rpc' && connection.defaultRpcErrorHandler)
    return connection.defaultRpcErrorHandler.name === REQUEUE_HANDLER ? 'by default' : 'no';
  if (options.errorBehavior) return options.errorBehavior === 'REQUEUE' ? 'chosen' : 'no';
  return connection.defaultSubscribeErrorBehavior === 'REQUEUE' ? 'by default' : 'no';
}
