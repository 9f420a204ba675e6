// The options of `LockDashboardModule.forRoot()`, and the token under which the routes and the feed inject them.

import type { CanActivate, ModuleMetadata, Type } from '@nestjs/common';

import { type OptionRules, type Settings, STORE_RULE, valueRule, type StoreName } from '../../core/index.js';

/** The route and access control of the dashboard. */
export interface LockDashboardOptions {
  /** The route, after the global prefix. Default `locks`. */
  readonly path?: string;
  /**
   * The Nest guards that protect the dashboard, as in `@UseGuards()`. The boot fails without one.
   */
  readonly guards?: readonly (Type<CanActivate> | CanActivate)[];
  /** The modules that provide the guards' dependencies. */
  readonly imports?: ModuleMetadata['imports'];
  /**
   * Lets every dashboard user force-release locks, settle idempotent calls, and repeat scheduled runs or mark them as
   * handled. Default false: the dashboard is read-only, and shows the command line for each action.
   */
  readonly allowRelease?: boolean;
  /** Lets every dashboard user pause, resume and run scheduled jobs. Default false. */
  readonly allowJobControl?: boolean;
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
  allowJobControl: valueRule('flag', false),
} satisfies OptionRules<LockDashboardOptions>;

export type DashboardSettings = Settings<LockDashboardOptions, typeof DASHBOARD_RULES>;
