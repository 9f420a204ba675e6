// Shared by the routes for checkouts, payouts and payment problems: the response type of a payment, and the decorator
// that reads the `Idempotency-Key` header.
import { BadRequestException, createParamDecorator, type ExecutionContext } from '@nestjs/common';
import { ApiHeader, ApiProperty } from '@nestjs/swagger';

import type { PaymentStatus, PendingPayment } from '../pending-payments/pending-payment.js';

const STATUSES: PaymentStatus[] = ['PENDING', 'SUCCEEDED', 'FAILED', 'NOT_RECEIVED'];

export class PendingPaymentDto {
  @ApiProperty({ format: 'uuid', description: 'The reference at the provider.' })
  readonly id!: string;

  @ApiProperty({ description: 'The invoice or the account.' })
  readonly subjectId!: string;

  @ApiProperty({ enum: STATUSES })
  readonly status!: PaymentStatus;

  @ApiProperty({ type: String, nullable: true, description: 'The page of a pending checkout.' })
  readonly url!: string | null;
}

export class PaymentProblemDto extends PendingPaymentDto {
  @ApiProperty({ example: 'Payout' })
  readonly kind!: string;

  @ApiProperty({ enum: ['overdue', 'booking-failed', 'conflict', 'not-received', 'unknown-status'] })
  readonly problem!: string;

  @ApiProperty({ enum: STATUSES, nullable: true })
  readonly providerStatus!: PaymentStatus | null;
}

export function pendingPaymentDto({ id, subjectId, status, detail }: PendingPayment): PendingPaymentDto {
  return { id, subjectId, status, url: status === 'PENDING' ? detail : null };
}

export function paymentProblemDto(row: PendingPayment): PaymentProblemDto {
  const { problem, providerStatus } = row;
  return {
    ...pendingPaymentDto(row),
    kind: row.constructor.name,
    problem: problem ?? 'overdue',
    providerStatus,
  };
}

/**
 * Injects the `Idempotency-Key` header. Its value is stored in the payment's row and identifies a retry, so the route
 * needs no `@Idempotent()`.
 */
export const RequestId = createParamDecorator((_: unknown, context: ExecutionContext): string => {
  const { headers } = context.switchToHttp().getRequest<{ headers: Record<string, string | undefined> }>();
  const key = headers['idempotency-key'];
  if (key && /^[!-~]{1,255}$/.test(key)) return key;
  throw new BadRequestException('Send an Idempotency-Key of 1 to 255 visible ASCII characters.');
});

export function ApiRequestId(): MethodDecorator {
  return ApiHeader({
    name: 'Idempotency-Key',
    required: true,
    description: 'One per form. Make a new one only after FAILED or NOT_RECEIVED.',
  });
}
