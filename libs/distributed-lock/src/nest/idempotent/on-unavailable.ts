// Rejects `onUnavailable: 'run'` beside a feature that needs a record. The boot calls it, and so does each call with
// the option, because the boot does not see every class.

import { LockConfigInvalidError } from '../../core/index.js';
import { positionsOf } from '../methods/filled-parameters.js';
import type { IdempotentMethod } from '../requests/idempotent-method.js';

/** @throws {LockConfigInvalidError} the method cannot run without a record */
export function checkOnUnavailable({ homeObject, name, options }: IdempotentMethod): void {
  if (options.onUnavailable !== 'run') return;
  const features = {
    recover: options.recover,
    transactional: options.transactional,
    perTick: options.perTick,
    onCrash: options.onCrash === 'reject' || typeof options.onCrash === 'function',
    '@CurrentAttempt()': positionsOf(homeObject, name, '@CurrentAttempt').length > 0,
    '@IdempotencyKey()': positionsOf(homeObject, name, '@IdempotencyKey').length > 0,
  };
  const [feature] = Object.entries(features).find(([, isUsed]) => isUsed) ?? [];
  if (feature)
    throw new LockConfigInvalidError(
      `${feature} needs a record, and onUnavailable: 'run' would run the method without one. Give this method an ` +
        '@Idempotent without onUnavailable.',
    );
}
