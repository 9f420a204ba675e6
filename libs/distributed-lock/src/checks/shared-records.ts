// Finds idempotent methods whose records can be shared by mistake: between two methods, users or versions.
// `DecoratedProviders` calls it at boot and for the audit.

import { VersioningType, type VersioningOptions } from '@nestjs/common';
import type { ModulesContainer } from '@nestjs/core';

import { warningOf, type Mistake, type Warning } from '../core/index.js';
import {
  isHttpHandler,
  routesOf,
  versionOf,
  isGraphQlMethod,
  type AppIdempotency,
  hasCaller,
  methodsOf,
  labelOf,
  type IdempotentMethod,
} from '../nest/index.js';

export function sharedRecords(
  methods: readonly IdempotentMethod[],
  app: AppIdempotency | undefined,
): readonly Mistake[] {
  return [...sharedBusinessKeys(methods), ...(app && hasCaller(app) ? [] : missingCallers(methods))];
}

/** A key that a function computes is not known at boot. */
export function sharedBusinessKeys(methods: readonly IdempotentMethod[]): readonly string[] {
  const groups = new Map<string, IdempotentMethod[]>();
  for (const method of methods) {
    const literals = method.keyOf?.parsedTemplate?.literals;
    if (!literals) continue;
    const { name, tenant, caller } = method.options;
    const record = JSON.stringify({ literals, name, tenant, hasCaller: typeof caller === 'function' });
    groups.getOrInsert(record, []).push(method);
  }
  return [...groups.values()].flatMap((group) => {
    const sharing = group.filter((one) => group.some((other) => !isSameMethod(one, other)));
    if (sharing.every(({ options }) => options.sharedKey)) return [];
    const labels = sharing.map(({ label }) => label).join(' and ');
    return (
      `${labels} have the same business key '${sharing[0]?.keyOf?.parsedTemplate?.text}', so they share one record: after ` +
      'one of them has run, the other returns that result and does not run. Give each method a key of its own. If they are ' +
      'one operation, set { sharedKey: true } on each.'
    );
  });
}

/** An override takes the place of the method that it overrides. */
function isSameMethod(one: IdempotentMethod, other: IdempotentMethod): boolean {
  const inherits = (child: object, parent: object): boolean =>
    Object.prototype.isPrototypeOf.call(parent, child);
  return (
    one.name === other.name &&
    (one.homeObject === other.homeObject ||
      inherits(one.homeObject, other.homeObject) ||
      inherits(other.homeObject, one.homeObject))
  );
}

function missingCallers(methods: readonly IdempotentMethod[]): readonly Mistake[] {
  const routes = methods
    .filter((method) => isHttpHandler(method) || isGraphQlMethod(method))
    .filter(({ keyOf, options }) => !keyOf && options.caller === undefined)
    .map(({ label }) => label);
  if (routes.length === 0) return [];
  return [
    `Nothing names the caller of ${routes.join(', ')}, so one user could get the response of another who sent the same ` +
      "key. Return the user's id: forRoot({ idempotency: { caller: (request) => request.user.id } }). On a route without " +
      "authentication, write @Idempotent({ caller: 'anybody' }).",
  ];
}

/** @param routes those that `idempotentRoutes` covers. */
export function routesWithoutCaller(
  routes: readonly IdempotentMethod[],
  app: AppIdempotency | undefined,
): readonly Mistake[] {
  if (routes.length === 0 || !app || hasCaller(app)) return [];
  return [
    "idempotentRoutes needs to know the caller of a request. Otherwise a retry could run again, or get another user's " +
      "response. Return the user's id: forRoot({ idempotency: { caller: (request) => request.user.id } }). In an " +
      "application without authentication, write caller: 'anybody'.",
  ];
}

/** A record's id has the path of its route, and so includes only a URI version. */
export function sharedBetweenVersions(
  methods: readonly IdempotentMethod[],
  modules: ModulesContainer,
  versioning: VersioningOptions | undefined,
): readonly Warning[] {
  if (!versioning || versioning.type === VersioningType.URI) return [];
  const namedByRoute = methods.filter(({ keyOf, options }) => !keyOf && options.name === undefined);
  const labelsByRouteAndVersion = new Map<string, Map<unknown, string>>();
  for (const { metatype } of [...modules.values()].flatMap(({ controllers }) => [...controllers.values()])) {
    if (!metatype?.prototype) continue;
    const prototype = metatype.prototype as object;
    for (const place of methodsOf(prototype)) {
      if (
        !namedByRoute.some(({ homeObject, name }) => homeObject === place.homeObject && name === place.name)
      )
        continue;
      for (const route of routesOf(metatype, place)) {
        const labels = labelsByRouteAndVersion.getOrInsert(route, new Map());
        labels.set(versionOf(metatype, place), labelOf(prototype, place.name));
      }
    }
  }
  return [...labelsByRouteAndVersion]
    .filter(([, labels]) => labels.size > 1)
    .map(([route, labels]) =>
      warningOf('VERSIONS_SHARE_RECORDS', { route, methods: [...labels.values()].join(' and ') }),
    );
}
