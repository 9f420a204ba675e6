// Tells `attempt.step()` what the gateway's errors prove, and what to do after a timeout. Charges and refunds share it.
import type { StepOptions } from 'nestjs-distributed-lock';

import type { AppConfig } from '../config/app.config.js';
import { CardDeclinedError, RequestRejectedError } from './payment-gateway.js';

/** The services catch these. Registered, they keep their class in a rerun. */
export const REFUSAL_CLASSES = {
  CardDeclinedError: { type: CardDeclinedError },
  RequestRejectedError: { type: RequestRejectedError },
};

export function isRefusal(error: unknown): boolean {
  return error instanceof CardDeclinedError || error instanceof RequestRejectedError;
}

export function gatewayStep<T>({ gatewayHasKeys }: Pick<AppConfig, 'gatewayHasKeys'>): StepOptions<T> {
  // Without idempotency keys, a second request would move the money again. So an operator decides.
  if (!gatewayHasKeys) return { onUnknown: 'reject', isRefusal };
  return { onUnknown: 'rerun', isRefusal, isStoredRefusal: (error) => error instanceof CardDeclinedError };
}
