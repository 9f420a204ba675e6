// Finds the set-ups in which `@Idempotent` would drop a message, or block its queue. `DecoratedProviders` calls it at boot and for the audit.

import type { ApplicationConfig, ModulesContainer } from '@nestjs/core';

import type { Mistake } from '../core/index.js';
import {
  rabbitHandlersOf,
  type RabbitHandler,
  argumentCountOf,
  isHttpHandler,
  providersOf,
  isMessageHandler,
  isSocketHandler,
  ACKNOWLEDGES,
  unlessItThrows,
  type IdempotentMethod,
} from '../nest/index.js';

/** A handler that says nothing of its key would take the payload, and two equal deposits would count as one. */
export function handlersWithoutKey(methods: readonly IdempotentMethod[]): readonly Mistake[] {
  return methods
    .filter((method) => isMessageHandler(method) || isSocketHandler(method))
    .filter(
      ({ keyOf, options: { required, header, fingerprint } }) =>
        !keyOf && (required ?? header ?? fingerprint) === undefined,
    )
    .map(
      (method) =>
        `${method.label} has @Idempotent without a key, so a message would be dropped if an earlier one had an equal ` +
        'payload. If all senders set an idempotency key, write @Idempotent({ required: true }). If each payload has an ' +
        `id of its own, write @Idempotent({ fingerprint: ${fingerprintOfPayload(method)} }).`,
    );
}

/** The source of a function that yields the same key as the handler's own arguments, so that stored records are found. */
function fingerprintOfPayload(method: IdempotentMethod): string {
  const { nestParameters, filledParameters } = method;
  // Without parameter decorators, Nest passes the payload first, or second for a socket.
  const decorated = argumentCountOf(method, 0);
  const count = decorated || (isSocketHandler(method) ? 2 : 1);
  const isPayload = (index: number): boolean =>
    decorated
      ? !nestParameters.besideData.includes(index) && !filledParameters.includes(index)
      : index === count - 1;
  const payloads = Array.from({ length: count }, (_, index) => index).filter(isPayload);
  const names = Array.from({ length: (payloads.at(-1) ?? 0) + 1 }, (_, index) => {
    if (!payloads.includes(index)) return undefined;
    return payloads.length > 1 ? `part${index + 1}` : 'event';
  });
  const parameters = names.map((name, index) => name ?? '_'.repeat(index + 1));
  return `(${parameters.join(', ')}) => [${names.map(String).join(', ')}]`;
}

/** The methods whose crashed call is not run again. */
interface StoppingMethods {
  readonly all: readonly IdempotentMethod[];
  /** Those that stop only because that is the default. */
  readonly byDefault: readonly IdempotentMethod[];
}

const CONFIRMATION = "confirm it with forRoot({ idempotency: { defaults: { onCrash: 'stop' } } }).";

/**
 * The message of a stopped call must leave its queue, and must not be lost. RabbitMQ drops a rejected message unless its
 * queue has a dead-letter exchange, which the boot cannot see. So the application must confirm what a crash does.
 * A handler may call a service, so the methods of services count too.
 */
export function misroutedStoppedMessages(
  stopping: StoppingMethods,
  modules: ModulesContainer,
  config: ApplicationConfig | undefined,
): readonly Mistake[] {
  const methods = stopping.all.filter((one) => !isHttpHandler(one));
  if (methods.length === 0) return [];
  const handlers = rabbitHandlersOf(modules);
  const endless = endlessRequeues(handlers, methods);
  const method = methods.find((one) => stopping.byDefault.includes(one));
  const rejecting = handlers.find(({ requeues }) => requeues === 'no');
  const rejecter = hasAckInterceptor(modules, config)
    ? 'RmqAckInterceptor rejects'
    : rejecting && `${labelOfHandler(rejecting)} may reject`;
  if (!method || !rejecter) return endless;
  return [
    ...endless,
    `After a crash, ${method.label} does not run again, so ${rejecter} its message. RabbitMQ drops a ` +
      `rejected message unless its queue has a dead-letter exchange. Give each queue one, and ${CONFIRMATION}`,
  ];
}

/** `@golevelup/nestjs-rabbitmq` requeues each failed message at once, so the messages of stopped calls fill its prefetch. */
function endlessRequeues(
  handlers: readonly RabbitHandler[],
  stopping: readonly IdempotentMethod[],
): Mistake[] {
  const service = stopping.find(
    (method) =>
      !isMessageHandler(method) &&
      !isSocketHandler(method) &&
      !handlers.some((one) => isMethodOf(one, method)),
  );
  const mistakes = handlers.flatMap((handler) => {
    const own = stopping.find((method) => isMethodOf(handler, method));
    const method = own ?? (handler.requeues === 'by default' ? service : undefined);
    if (handler.requeues === 'no' || !method) return [];
    const label = labelOfHandler(handler);
    return (
      `After a crash, ${method.label} does not run again. ${own ? 'Its message would' : `If ${label} calls it, its message would`} ` +
      `be requeued without end, and block the queue. Give the queue a dead-letter exchange, and ${CONFIRMATION} ` +
      `Then give ${label} this option: errorHandler: (channel, message, error) => ` +
      "channel.reject(message, !hasCode(error, 'IDEMPOTENCY_OUTCOME_UNKNOWN'))." +
      (own ? '' : ' If it calls no such method, give it errorHandler: requeueErrorHandler instead.')
    );
  });
  return [...new Set(mistakes)];
}

function isMethodOf({ host, method }: RabbitHandler, { homeObject, name }: IdempotentMethod): boolean {
  return name === method && Object.prototype.isPrototypeOf.call(homeObject, host);
}

function labelOfHandler({ host, method }: RabbitHandler): string {
  return `${host.constructor.name}.${method}`;
}

function hasAckInterceptor(modules: ModulesContainer, config: ApplicationConfig | undefined): boolean {
  const interceptors = [
    ...(config?.getGlobalInterceptors() ?? []),
    ...providersOf(modules).map(({ instance }): unknown => instance),
  ];
  return interceptors.some((one) =>
    unlessItThrows(() => Reflect.get(Object(one) as object, ACKNOWLEDGES) === true),
  );
}
