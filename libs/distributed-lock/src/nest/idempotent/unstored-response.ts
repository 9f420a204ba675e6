// Runs a request under `idempotentRoutes` once, although its response must not be stored. write-route.ts calls it for a
// guest, and for content that cannot be compared.

import { isObservable, lastValueFrom } from 'rxjs';

import { hasCode, isLockError } from '../../core/index.js';
import {
  fingerprintOf,
  IdempotencyResultOmittedError,
  type IdempotencyService,
} from '../../idempotency/index.js';
import type { HttpRequest } from '../requests/http-request.js';

/**
 * The request may be a login, so its record holds neither the response nor a hash of the body. The first request is
 * never rejected: it also runs while the store is unavailable.
 *
 * @param key a random key, which no other sender has
 * @throws {IdempotencyResultOmittedError} an earlier request with this key has succeeded
 */
export async function runWithoutResponse(
  service: IdempotencyService,
  route: string,
  key: string,
  { url = '' }: HttpRequest & { readonly url?: string },
  handler: () => unknown,
): Promise<unknown> {
  let hasBegun = false;
  let response: { readonly value: unknown } | undefined;
  const work = async (): Promise<void> => {
    hasBegun = true;
    const value = await handler();
    response = {
      value: isObservable(value) ? await lastValueFrom(value, { defaultValue: undefined }) : value,
    };
  };
  // A client may use one key for the paths of one action, such as /carts/1 and /carts/2.
  const call = {
    key: `${key} ${fingerprintOf(url.split('?')[0])}`,
    operation: `${route} (unstored)`,
    tenant: null,
  };
  try {
    await service.runOnce(call, { waitMs: 0, outageWaitMs: 0 }, work);
  } catch (error) {
    if (!hasBegun && hasCode(error, 'STORE_UNAVAILABLE', 'SHUTTING_DOWN')) return handler();
    if (!response || !isLockError(error)) throw error;
  }
  if (response) return response.value;
  throw new IdempotencyResultOmittedError(
    `An earlier request for ${route} with this key has succeeded, and its response was not stored. This one did nothing.`,
    { key },
  );
}
