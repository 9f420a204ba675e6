// The options of `LockDashboardModule.forRoot()`, and the token under which the routes and the feed inject them.

import type { CanActivate, ModuleMetadata, Type } from '@nestjs/common';

import { type OptionRules, type Settings, STORE_RULE, valueRule, type StoreName } from '../core/index.js';

/** The route and access control of the dashboard. */
export interface LockDashboardOptions {
  /** The route, after the global prefix. Default `locks`. */
  readonly path?: string;
  /** Guards, as in `@UseGuards()`. Required with `strict` or `NODE_ENV=production`. */
  readonly guards?: readonly (Type<CanActivate> | CanActivate)[];
  /** The modules that provide the guards' dependencies. */
  readonly imports?: ModuleMetadata['imports'];
  /**
   * Lets every dashboard user force-release locks, settle idempotent calls, and repeat scheduled runs or mark them as
   * handled. Default false: the dashboard shows the CLI command.
   */
  readonly allowRelease?: boolean;
  /** The name of the store to show. Default `default`. */
  readonly store?: StoreName;
}

export const DASHBOARD_OPTIONS = Symbol.for('nestjs-distributed-lock/page');

export const DASHBOARD_RULES = {
  path: valueRule('any', 'locks'),
  guards: valueRule<NonNullable<LockDashboardOptions['guards']>>('any', []),
  imports: 'any',
  store: STORE_RULE,
  allowRelease: valueRule('flag', false),
} satisfies OptionRules<LockDashboardOptions>;

export type DashboardSettings = Settings<LockDashboardOptions, typeof DASHBOARD_RULES>;
