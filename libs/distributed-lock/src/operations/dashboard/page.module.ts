// The Nest module of the dashboard, which applications import. It mounts the routes at the configured path, behind the
// configured guards.

import {
  Controller,
  Inject,
  Module,
  SetMetadata,
  UseGuards,
  VERSION_NEUTRAL,
  type DynamicModule,
  type OnModuleDestroy,
} from '@nestjs/common';

import { LockConfigInvalidError, readSettings } from '../../core/index.js';
import { SkipIdempotency } from '../../nest/index.js';
import { LockFeed } from './feed.js';
import { DASHBOARD_OPTIONS, DASHBOARD_RULES, type LockDashboardOptions } from './options.js';
import { DashboardRoutes } from './routes.js';

/**
 * A dashboard that shows who holds each lock, since when, and which calls are unfinished. Import it beside
 * `DistributedLockModule.forRoot()`, and open `/locks`.
 *
 * While it is open, it polls the store once a second, for any number of viewers.
 *
 * @example
 * // in the imports of the root module
 * LockDashboardModule.forRoot({ path: 'locks', guards: [AdminGuard] });
 */
@Module({})
export class LockDashboardModule implements OnModuleDestroy {
  constructor(@Inject(LockFeed) private readonly feed: LockFeed) {}

  /** @throws {LockConfigInvalidError} the dashboard has no guard */
  static forRoot(given: LockDashboardOptions = {}): DynamicModule {
    const options = readSettings('LockDashboardModule', given, DASHBOARD_RULES);
    const { path, guards, imports = [] } = options;
    if (guards.length === 0)
      throw new LockConfigInvalidError(
        'LockDashboardModule has no guard, so any client could see who holds which lock. Add a guard: ' +
          'LockDashboardModule.forRoot({ guards: [AdminGuard] }).',
      );

    @Controller({ path, version: VERSION_NEUTRAL }) // a browser sends no API version
    @UseGuards(...guards)
    @SkipIdempotency()
    @SetMetadata('swagger/apiExcludeController', [true])
    class LockPage extends DashboardRoutes {}

    return {
      module: LockDashboardModule,
      imports,
      controllers: [LockPage],
      providers: [{ provide: DASHBOARD_OPTIONS, useFactory: () => options }, LockFeed],
    };
  }

  /** Ends the event streams, because a server waits for open connections before it stops. */
  onModuleDestroy(): void {
    this.feed.close();
  }
}
