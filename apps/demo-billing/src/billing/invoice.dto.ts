// An invoice as the invoices controller returns it.
import { ApiProperty } from '@nestjs/swagger';

import { formatMoney } from '../money/money.js';
import type { Invoice, InvoiceStatus } from './invoice.entity.js';

export class InvoiceDto {
  @ApiProperty({ example: 'GTC/2025/0003' })
  readonly id!: string;

  @ApiProperty()
  readonly customer!: string;

  @ApiProperty({ example: '557.964 KWD' })
  readonly amount!: string;

  @ApiProperty({ format: 'date' })
  readonly dueDate!: string;

  @ApiProperty({ enum: ['READY', 'SETTLED'] })
  readonly status!: InvoiceStatus;

  @ApiProperty({ type: String, nullable: true })
  readonly statement!: string | null;
}

export function invoiceDto(invoice: Invoice): InvoiceDto {
  const { id, customer, dueDate, status, statement } = invoice;
  return { id, customer, amount: formatMoney(invoice), dueDate, status, statement };
}
