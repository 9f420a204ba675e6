// Lists the checkouts and payouts that need a person, and books that person's decision.
import {
  BadRequestException,
  Body,
  Controller,
  Get,
  Logger,
  NotFoundException,
  Param,
  Post,
  UseGuards,
} from '@nestjs/common';
import {
  ApiConflictResponse,
  ApiCreatedResponse,
  ApiOkResponse,
  ApiOperation,
  ApiProperty,
  ApiTags,
} from '@nestjs/swagger';

import {
  PaymentProblemDto,
  paymentProblemDto,
  PendingPaymentDto,
  pendingPaymentDto,
} from '../http/pending-payment-api.js';
import { DECISIONS, type Decision } from '../pending-payments/payment-flow.js';
import { PendingPayments } from '../pending-payments/pending-payments.module.js';
import { OperatorGuard } from './operator.guard.js';

class DecisionDto {
  @ApiProperty({
    enum: DECISIONS,
    description:
      '`…_BY_HAND` ends a pending payment, and leaves its booking to you. `DISMISSED` books nothing, and takes a finished payment off the list.',
  })
  readonly decision!: Decision;
}

@Controller('payments')
@UseGuards(OperatorGuard)
@ApiTags('Operations')
export class PaymentProblemsController {
  constructor(private readonly payments: PendingPayments) {}

  @Get('problems')
  @ApiOperation({ summary: 'List the payments that need an operator' })
  @ApiOkResponse({ type: [PaymentProblemDto] })
  async list(): Promise<PaymentProblemDto[]> {
    const lists = await Promise.all(this.payments.flows.map((flow) => flow.problems()));
    return lists.flat().map(paymentProblemDto);
  }

  @Post(':id/resolve')
  @ApiOperation({ summary: 'Settle a listed payment' })
  @ApiCreatedResponse({ type: PendingPaymentDto })
  @ApiConflictResponse({
    description: 'The provider has reported another result, or the booking is not possible.',
  })
  async resolve(@Param('id') id: string, @Body() body: DecisionDto): Promise<PendingPaymentDto> {
    const decision = DECISIONS.find((each) => each === body?.decision);
    if (!decision) throw new BadRequestException(`decision must be one of ${DECISIONS.join(', ')}.`);
    for (const flow of this.payments.flows) {
      const row = await flow.resolve(id, decision);
      if (!row) continue;
      Logger.log(`The operator has decided ${decision} for payment ${id}`, PaymentProblemsController.name);
      return pendingPaymentDto(row);
    }
    throw new NotFoundException(`There is no payment ${id}.`);
  }
}
