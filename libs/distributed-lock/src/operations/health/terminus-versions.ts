// Builds the results of `LockHealthIndicator` for the installed version of `@nestjs/terminus`. Version 10 has no
// `HealthIndicatorService`, and counts a check as failed only if it throws.

// A named import of an export that the installed version lacks would fail when this module is loaded.
import * as terminus from '@nestjs/terminus';
import type { HealthIndicatorResult, HealthIndicatorService } from '@nestjs/terminus';

import { warnOfOldPeer } from '../../addresses/index.js';

warnOfOldPeer('@nestjs/terminus');

type Details = Record<string, unknown>;

interface Indicator<Name extends string> {
  up(details?: Details): HealthIndicatorResult<Name>;
  down(details: Details): HealthIndicatorResult<Name>;
  /** Since version 12. */
  degraded?(details: Details): HealthIndicatorResult<Name>;
}

interface Version10 {
  readonly HealthCheckError: new (message: string, causes: object) => Error;
}

const hasIndicatorService = 'HealthIndicatorService' in terminus;

/** The token to inject for {@link indicatorOf}. On version 10, its provider is not used. */
export const INDICATORS = hasIndicatorService ? terminus.HealthIndicatorService : terminus.HealthCheckService;

export function indicatorOf<Name extends string>(
  indicators: HealthIndicatorService,
  name: Name,
): Indicator<Name> {
  if (hasIndicatorService) return indicators.check(name);
  const { HealthCheckError } = terminus as unknown as Version10;
  return {
    up: (details) => ({ [name]: { status: 'up', ...details } }) as HealthIndicatorResult<Name>,
    down(details) {
      throw new HealthCheckError(`The check "${name}" has failed.`, {
        [name]: { status: 'down', ...details },
      });
    },
  };
}
