// The list of the checks on an application's decorated methods. The boot fails for each mistake, and logs each warning.
// The `audit` command prints both. Add a new check here.

import type { ApplicationConfig, ModulesContainer } from '@nestjs/core';

import type { Mistake, Warning } from '../core/index.js';
import {
  type AppIdempotency,
  type DecoratedMethod,
  decoratedRouters,
  type IdempotentMethod,
  type IdempotentRoutes,
  isIdempotent,
  unknownMetadata,
  unstorableParameters,
} from '../nest/index.js';
import type { AuditedCall } from './audit.js';
import { handlersWithoutKey, misroutedStoppedMessages } from './dropped-messages.js';
import { missedPlaceholdersOf } from './missed-placeholders.js';
import { routesWithoutCaller, sharedBetweenVersions, sharedRecords } from './shared-records.js';

export interface CheckedApplication {
  readonly methods: readonly DecoratedMethod[];
  readonly idempotency: AppIdempotency | undefined;
  readonly modules: ModulesContainer;
  /** Undefined in an application context of Nest 10.0. */
  readonly config: ApplicationConfig | undefined;
  readonly routes: IdempotentRoutes | null;
  crashRuleOf(method: IdempotentMethod): AuditedCall['onCrash'];
}

export function bootMistakes(app: CheckedApplication): readonly Mistake[] {
  const { methods, idempotency, modules, config, routes } = app;
  const idempotent = methods.filter(isIdempotent);
  const all = idempotent.filter((method) => ['stop', 'reject'].includes(String(app.crashRuleOf(method))));
  const stopping = {
    all,
    byDefault: idempotency?.hasCrashRule ? [] : all.filter(({ options }) => !options.onCrash),
  };
  return [
    ...methods.flatMap(missedPlaceholdersOf),
    ...sharedRecords(idempotent, idempotency),
    ...routesWithoutCaller(routes?.methods ?? [], idempotency),
    ...(routes?.mistakes ?? []),
    ...unknownMetadata(modules, idempotent, routes !== null),
    ...handlersWithoutKey(idempotent),
    ...misroutedStoppedMessages(stopping, modules, config),
    ...unstorableParameters(idempotent),
    ...decoratedRouters(methods),
  ];
}

export function bootWarnings({ methods, routes, modules, config }: CheckedApplication): readonly Warning[] {
  const idempotent = [...methods.filter(isIdempotent), ...(routes?.methods ?? [])];
  return sharedBetweenVersions(idempotent, modules, config?.getVersioning());
}
