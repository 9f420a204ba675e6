// Finds the handlers of all transports.

import { HTTP_METHOD, metadataAt } from './nest-common.js';
import { GRAPHQL_METHODS } from './nest-graphql.js';
import { MESSAGE_PATTERN, SOCKET_MESSAGE } from './nest-messages.js';
import { unlessItThrows } from './unless-it-throws.js';

/** The handler methods of a prototype: HTTP routes, message and socket handlers, and GraphQL resolvers. */
export function handlersOf(homeObject: object): object[] {
  const marks = [HTTP_METHOD, MESSAGE_PATTERN, SOCKET_MESSAGE, ...GRAPHQL_METHODS];
  return (unlessItThrows(() => Reflect.ownKeys(homeObject)) ?? [])
    .map((name) => ({ homeObject, name }))
    .filter((place) => place.name !== 'constructor')
    .filter((place) => marks.some((mark) => metadataAt(place, mark) !== undefined))
    .map(({ name }) => Reflect.get(homeObject, name) as object);
}
