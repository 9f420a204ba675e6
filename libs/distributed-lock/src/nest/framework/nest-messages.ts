// Reads the private metadata of `@nestjs/microservices` and `@nestjs/websockets`.

import { metadataAt, type Place } from './nest-common.js';
import { unlessItThrows } from './unless-it-throws.js';

/** The metadata key that `@MessagePattern()` and `@EventPattern()` of `@nestjs/microservices` set. */
export const MESSAGE_PATTERN = 'microservices:pattern';
/** The metadata key whose value tells a `@MessagePattern()` handler from an `@EventPattern()` handler. */
const MESSAGE_HANDLER_TYPE = 'microservices:handler_type';
const EVENT_HANDLER = 2;
/** The metadata key that `@WebSocketGateway()` of `@nestjs/websockets` sets. */
const GATEWAY = 'websockets:is_gateway';
/** The metadata key that `@SubscribeMessage()` of `@nestjs/websockets` sets. */
export const SOCKET_MESSAGE = 'websockets:message_mapping';

/** The contexts of Nest's transports that never deliver an event again. A custom transport may do so. */
const AT_MOST_ONCE = new Set<unknown>(['RedisContext', 'NatsContext', 'MqttContext', 'TcpContext']);

export function isDeliveredAtMostOnce(messageContext: unknown): boolean {
  return AT_MOST_ONCE.has((Object(messageContext) as object).constructor?.name);
}

export function isGateway(type: object): boolean {
  return unlessItThrows(() => Reflect.hasMetadata(GATEWAY, type)) ?? false;
}

export function isMessageHandler(place: Place): boolean {
  return metadataAt(place, MESSAGE_PATTERN) !== undefined;
}

export function isSocketHandler(place: Place): boolean {
  return metadataAt(place, SOCKET_MESSAGE) !== undefined;
}

/** Whether the method has `@GrpcStreamMethod()`. */
export function isClientStreamHandler(place: Place): boolean {
  return [metadataAt(place, MESSAGE_PATTERN)]
    .flat()
    .some((pattern) => (Object(pattern) as { streaming?: unknown }).streaming === 'rx_stream');
}

/** Whether the handler has `@EventPattern()`, so that no sender waits for its result. */
export function isEventHandler(handler: object): boolean {
  return Reflect.getMetadata(MESSAGE_HANDLER_TYPE, handler) === EVENT_HANDLER;
}
