// Payouts over HTTP: the operator's routes, and the bank's webhook.
import {
  BadRequestException,
  Body,
  Controller,
  Get,
  HttpCode,
  NotFoundException,
  Param,
  Post,
  UseGuards,
} from '@nestjs/common';
import {
  ApiConflictResponse,
  ApiCreatedResponse,
  ApiExcludeEndpoint,
  ApiOkResponse,
  ApiOperation,
  ApiTags,
  ApiUnprocessableEntityResponse,
} from '@nestjs/swagger';

import { amountField, textField } from '../http/body-fields.js';
import {
  ApiRequestId,
  PendingPaymentDto,
  pendingPaymentDto,
  RequestId,
} from '../http/pending-payment-api.js';
import { OperatorGuard } from '../operations/operator.guard.js';
import { NewPayoutDto } from './bank.dto.js';
import { Payouts } from './payouts.js';

@Controller()
@ApiTags('Bank')
export class PayoutsController {
  constructor(private readonly payouts: Payouts) {}

  @Post('payouts')
  @UseGuards(OperatorGuard)
  @ApiOperation({ summary: 'Pay out to an IBAN' })
  @ApiRequestId()
  @ApiCreatedResponse({
    type: PendingPaymentDto,
    description: 'The account is debited, unless the payout has failed.',
  })
  @ApiConflictResponse({ description: 'The account has too little money.' })
  @ApiUnprocessableEntityResponse({
    description: 'The key was sent with other data. `id` and `status` are those of that payout.',
  })
  async start(@Body() body: NewPayoutDto, @RequestId() requestId: string): Promise<PendingPaymentDto> {
    const [subjectId, iban] = [textField(body, 'from'), textField(body, 'iban')];
    if (!/^[A-Z]{2}\d{2}[A-Z\d]{11,30}$/.test(iban))
      throw new BadRequestException('iban must be an IBAN, in capitals and without spaces.');
    const cents = Number(amountField(body, 'EUR').amountMinor);
    return pendingPaymentDto(await this.payouts.start({ subjectId, requestId, iban, cents }));
  }

  @Get('payouts/:id')
  @UseGuards(OperatorGuard)
  @ApiOperation({ summary: 'Read a payout' })
  @ApiOkResponse({ type: PendingPaymentDto })
  async read(@Param('id') id: string): Promise<PendingPaymentDto> {
    const row = await this.payouts.read(id);
    if (!row) throw new NotFoundException(`There is no payout ${id}.`);
    return pendingPaymentDto(row);
  }

  /** The bank's webhook. Its payload is not trusted: it only makes the application ask the bank for the result. */
  @Post('webhooks/transfers')
  @HttpCode(204)
  @ApiExcludeEndpoint()
  async notified(@Body() body: { readonly reference: string }): Promise<void> {
    await this.payouts.settle(textField(body, 'reference'));
  }
}
