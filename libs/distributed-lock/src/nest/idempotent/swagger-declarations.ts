// Reads the headers and responses that the application has declared to `@nestjs/swagger` outside a handler: for the
// whole document, or on a controller. openapi.ts leaves those out, because the metadata of a handler would replace them.

import { chainOf, type DecoratedMethod } from '../methods/method-source.js';
import { decoratedMethodsOf } from '../methods/wrap-method.js';

export const RESPONSES = 'swagger/apiResponse';
const CLASS_HEADERS = 'swagger/apiHeaders';

export interface Parameter {
  readonly name: string;
  readonly in: string;
}

/** Where `DocumentBuilder` keeps its global declarations before version 12.1. Later versions have them only in its result. */
interface SwaggerGlobals {
  readonly SwaggerGlobalParametersStorage?: { getAll(): readonly Parameter[] };
  readonly SwaggerGlobalResponsesStorage?: { getAll(): object };
}

/** For each prototype with decorated methods, itself and the prototypes that inherit from it. */
const heirs = new WeakMap<object, Set<object>>();

export function noteInheritance(prototype: object): void {
  for (const homeObject of chainOf(prototype))
    if (decoratedMethodsOf(homeObject).length > 0) heirs.getOrInsert(homeObject, new Set()).add(prototype);
}

export interface DescribedRoute extends DecoratedMethod {
  /** The prototype of the one controller that is described. Default: all that share the handler. */
  readonly controller?: object;
}

export function declaredParameters(route: DescribedRoute): readonly Parameter[] {
  const global = (globalThis as SwaggerGlobals).SwaggerGlobalParametersStorage?.getAll() ?? [];
  return [...global, ...ofControllers<Parameter[]>(CLASS_HEADERS, route).flat()];
}

export function declaredStatuses(route: DescribedRoute): readonly string[] {
  const global = (globalThis as SwaggerGlobals).SwaggerGlobalResponsesStorage?.getAll() ?? {};
  return [global, ...ofControllers<object>(RESPONSES, route)].flatMap((responses) => Object.keys(responses));
}

/** All classes that inherit a route share its handler, so a declaration on one of them counts for all. */
function ofControllers<Value>(key: string, { homeObject, name, controller }: DescribedRoute): Value[] {
  return (controller ? [controller] : [...(heirs.get(homeObject) ?? [])])
    .filter((heir) => Reflect.get(heir, name) === Reflect.get(homeObject, name))
    .map((heir) => Reflect.getMetadata(key, heir.constructor) as Value | undefined)
    .filter((value) => value !== undefined);
}
