// The requests and the refund response of the payments controller.
import { ApiProperty, ApiPropertyOptional } from '@nestjs/swagger';

import { DECLINED_CARD } from '../gateway/sandbox-gateway.js';

export class NewPaymentDto {
  @ApiPropertyOptional({
    example: 'card_visa',
    description: `The gateway's token for a card. Default: the card on file. The sandbox declines \`${DECLINED_CARD}\`.`,
  })
  readonly card?: string;
}

export class NewRefundDto {
  @ApiProperty({ example: '100.000', description: 'In the currency of the invoice.' })
  readonly amount!: string;
}

export class RefundDto {
  @ApiProperty({ example: 'GTC/2025/0003' })
  readonly invoiceId!: string;

  @ApiProperty()
  readonly refundId!: string;

  @ApiProperty({ example: '100.000 KWD' })
  readonly amount!: string;
}
