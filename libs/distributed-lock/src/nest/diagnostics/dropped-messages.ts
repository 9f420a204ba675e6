// Finds the set-ups in which `@Idempotent` would drop a message. `DecoratedProviders` calls it at boot and for the audit.

import type { ApplicationConfig, ModulesContainer } from '@nestjs/core';

import type { Mistake } from '../../core/index.js';
import { argumentCountOf, isHttpHandler } from '../framework/nest-common.js';
import { providersOf } from '../framework/nest-core.js';
import { isMessageHandler, isSocketHandler } from '../framework/nest-messages.js';
import { ACKNOWLEDGES } from '../framework/rabbitmq-context.js';
import { unlessItThrows } from '../framework/unless-it-throws.js';
import type { IdempotentMethod } from '../requests/idempotent-method.js';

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

/**
 * RabbitMQ drops a rejected message unless its queue has a dead-letter exchange, which the boot cannot see. So the
 * application must confirm what a crash does.
 *
 * @param stopping the methods that stop after a crash, only because that is the default. A handler may call a service
 */
export function unconfirmedDeadLetters(
  stopping: readonly IdempotentMethod[],
  modules: ModulesContainer,
  config: ApplicationConfig | undefined,
): readonly Mistake[] {
  const method = stopping.find((one) => !isHttpHandler(one));
  if (!method) return [];
  const interceptors = [
    ...(config?.getGlobalInterceptors() ?? []),
    ...providersOf(modules).map(({ instance }): unknown => instance),
  ];
  if (
    !interceptors.some((one) =>
      unlessItThrows(() => Reflect.get(Object(one) as object, ACKNOWLEDGES) === true),
    )
  )
    return [];
  return [
    `After a crash, ${method.label} does not run again, so RmqAckInterceptor rejects its message. RabbitMQ drops a ` +
      'rejected message unless its queue has a dead-letter exchange. Give each queue one, and confirm it with ' +
      "forRoot({ idempotency: { defaults: { onCrash: 'stop' } } }).",
  ];
}
