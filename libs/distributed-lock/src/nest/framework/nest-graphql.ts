// Reads the private metadata and providers of `@nestjs/graphql`.

import type { ModulesContainer } from '@nestjs/core';

import { metadataAt, type Place } from './nest-common.js';
import { providersOf } from './nest-core.js';
import { classPrototypeOf, hasMembers, unlessItThrows } from './unless-it-throws.js';

/**
 * The metadata keys of `@nestjs/graphql` for resolver methods. The first is set by `@Query()`, `@Mutation()` and
 * `@Subscription()`, the second by `@ResolveField()`, and the third by `@ResolveReference()`.
 */
export const GRAPHQL_METHODS = [
  'graphql:resolver_type',
  'graphql:resolve_property',
  'graphql:resolve_reference',
] as const;
const [GRAPHQL_OPERATION, GRAPHQL_FIELD] = GRAPHQL_METHODS;
/** On a resolver method, the name of its GraphQL field. On a resolver class, the name of its GraphQL type. */
const GRAPHQL_NAME = 'graphql:resolver_name';

export function isGraphQlMethod(place: Place): boolean {
  return GRAPHQL_METHODS.some((key) => metadataAt(place, key) !== undefined);
}

export function isMutation(place: Place): boolean {
  return metadataAt(place, GRAPHQL_OPERATION) === 'Mutation';
}

export function isQuery(place: Place): boolean {
  return metadataAt(place, GRAPHQL_OPERATION) === 'Query';
}

interface FieldResolver {
  readonly type: object;
  readonly handler: unknown;
  readonly typeName: unknown;
  readonly fieldName: unknown;
}

/** The `@ResolveField()` methods of a prototype. */
export function fieldResolversOf(homeObject: object): FieldResolver[] {
  return (unlessItThrows(() => Object.getOwnPropertyNames(homeObject)) ?? [])
    .filter((name) => metadataAt({ homeObject, name }, GRAPHQL_FIELD))
    .map((name) => ({
      type: homeObject.constructor,
      handler: Reflect.get(homeObject, name) as unknown,
      typeName: Reflect.getMetadata(GRAPHQL_NAME, homeObject.constructor) as unknown,
      fieldName: metadataAt({ homeObject, name }, GRAPHQL_NAME) ?? name,
    }));
}

/** The schemas that have been built. The public getter of `GraphQLSchemaHost` throws if there is none. */
export function graphQlSchemas(modules: ModulesContainer): unknown[] {
  return providersOf(modules)
    .filter(({ metatype, inject }) => !inject && hasMembers(classPrototypeOf(metatype), 'schema'))
    .map(({ instance }) => (instance as { readonly _schema?: unknown } | undefined)?._schema)
    .filter((schema) => 'getTypeMap' in Object(schema));
}

interface GraphQlObjectType {
  readonly target: new () => unknown;
  readonly type: { readonly name: string };
}

/** The `@ObjectType()` classes of a code-first schema, from the `TypeDefinitionsStorage` of `@nestjs/graphql`. */
export function graphQlObjectTypes(modules: ModulesContainer): readonly GraphQlObjectType[] {
  type Storage = { getAllObjectTypeDefinitions(): GraphQlObjectType[] };
  return providersOf(modules)
    .filter(({ metatype }) => hasMembers(classPrototypeOf(metatype), 'getAllObjectTypeDefinitions'))
    .flatMap(({ instance }) => (instance as Storage).getAllObjectTypeDefinitions());
}
