// An invoice as the invoices controller takes and returns it.
import { ApiProperty } from '@nestjs/swagger';

import { formatMoney } from '../money/money.js';
import { INVOICE_STATUSES, type Invoice, type InvoiceStatus } from './invoice.entity.js';

export class NewInvoiceDto {
  @ApiProperty({ example: 'GTC/2026/0001' })
  readonly id!: string;

  @ApiProperty({ example: 'Al Noor Stores' })
  readonly customer!: string;

  @ApiProperty({ example: '120.500' })
  readonly amount!: string;

  @ApiProperty({ example: 'KWD' })
  readonly currency!: string;

  @ApiProperty({ format: 'date', example: '2026-01-31' })
  readonly dueDate!: string;
}

export class InvoiceDto {
  @ApiProperty({ example: 'GTC/2025/0003' })
  readonly id!: string;

  @ApiProperty()
  readonly customer!: string;

  @ApiProperty({ example: '557.964 KWD' })
  readonly amount!: string;

  @ApiProperty({ format: 'date' })
  readonly dueDate!: string;

  @ApiProperty({ enum: INVOICE_STATUSES })
  readonly status!: InvoiceStatus;

  @ApiProperty({ type: String, nullable: true })
  readonly chargeId!: string | null;

  @ApiProperty({ example: '0.000 KWD' })
  readonly refunded!: string;

  @ApiProperty({ example: '0.000 KWD', description: 'Refunds that the gateway has not confirmed yet.' })
  readonly refundPending!: string;

  @ApiProperty({ type: String, nullable: true })
  readonly statement!: string | null;
}

export function invoiceDto(invoice: Invoice): InvoiceDto {
  const { id, customer, dueDate, status, chargeId, currency, statement } = invoice;
  return {
    id,
    customer,
    amount: formatMoney(invoice),
    dueDate,
    status,
    chargeId,
    refunded: formatMoney({ amountMinor: invoice.refundedMinor, currency }),
    refundPending: formatMoney({ amountMinor: invoice.refundPendingMinor, currency }),
    statement,
  };
}
