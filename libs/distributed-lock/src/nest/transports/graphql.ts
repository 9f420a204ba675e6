// The `Transport` for GraphQL resolvers, which select-transport.ts selects. It also lists the schema's object types, so
// that `IdempotentMethodCall` can store their instances.

import type { ModulesContainer } from '@nestjs/core';

import type { LockError } from '../../core/index.js';
import type { ResultClasses } from '../../idempotency/index.js';
import { toMessageProblem } from '../errors/lock-problem.js';
import { graphQlObjectTypes } from '../framework/nest-graphql.js';
import { userIn, type CallerRequest, type Transport } from './transport.js';

interface ResolverContext {
  /** With graphql-ws this is the connection, which has `extra` and no headers. */
  readonly req?: CallerRequest & { readonly extra?: unknown };
  readonly request?: CallerRequest;
}

interface ResolverInfo {
  readonly fieldName: string;
  readonly path: { readonly key: string };
}

export const graphQl: Transport = {
  read(host) {
    // A reference resolver gets no `args`, so count from the end.
    const [payload, context, info] = host.getArgs().slice(-3) as [unknown, ResolverContext?, ResolverInfo?];
    const request = context?.req ?? context?.request ?? {};
    const user = userIn(request, context, context?.req?.extra);
    const extras = { user: { value: user }, context: { value: context } };
    return {
      request: user && user !== request.user ? (Object.create(request, extras) as CallerRequest) : request,
      payload,
      transportObjects: [context, info],
      alias: info?.path.key === info?.fieldName ? undefined : info?.path.key,
    };
  },

  sendError(error) {
    throw graphQlError(error);
  },
};

export function graphQlError(error: LockError): Error {
  const { message, code, outcome, retryAfterMs } = toMessageProblem(error);
  return Object.assign(new Error(message, { cause: error }), { extensions: { code, outcome, retryAfterMs } });
}

/** The part of `AppIdempotency` that is used here. */
interface WithObjectTypes {
  objectTypes?: () => ResultClasses;
}

/** The schema is built after this is called, so its types are read on first use. */
export function registerObjectTypes(app: WithObjectTypes, modules: ModulesContainer): void {
  let classes: ResultClasses | undefined;
  const read = (): ResultClasses =>
    Object.fromEntries(
      graphQlObjectTypes(modules).map(({ type, target }) => [`graphql:${type.name}`, { type: target }]),
    );
  app.objectTypes = () => (classes ??= read());
}

/** Adds the `@ObjectType()` classes to `own`, so that a replayed result keeps its getters and its serializer rules. */
export function objectTypesOf(app: WithObjectTypes, own: ResultClasses | undefined): ResultClasses {
  return { ...own, ...app.objectTypes?.() };
}
