// The company's own accounts, and transfers between them. Only the operator has access.
import { BadRequestException, Body, Controller, Get, Post, UseGuards } from '@nestjs/common';
import {
  ApiConflictResponse,
  ApiCreatedResponse,
  ApiNotFoundResponse,
  ApiOkResponse,
  ApiOperation,
  ApiTags,
} from '@nestjs/swagger';
import { InjectRepository } from '@nestjs/typeorm';
import { CurrentAttempt, Idempotent, type Attempt } from 'nestjs-distributed-lock';
import { Repository } from 'typeorm';

import { amountField, textField } from '../http/body-fields.js';
import { formatMoney } from '../money/money.js';
import { OperatorGuard } from '../operations/operator.guard.js';
import { BankAccount } from './bank-account.entity.js';
import { AccountDto, TransferDto } from './bank.dto.js';
import { TransfersService } from './transfers.service.js';

const CURRENCY = 'EUR';

@Controller()
@UseGuards(OperatorGuard)
@ApiTags('Bank')
export class BankController {
  constructor(
    @InjectRepository(BankAccount) private readonly accounts: Repository<BankAccount>,
    private readonly transfers: TransfersService,
  ) {}

  @Get('accounts')
  @ApiOperation({ summary: "List the company's accounts" })
  @ApiOkResponse({ type: [AccountDto] })
  async list(): Promise<AccountDto[]> {
    return (await this.accounts.find({ order: { id: 'ASC' } })).map(({ id, cents }) => ({
      id,
      balance: formatMoney({ amountMinor: BigInt(cents), currency: CURRENCY }),
    }));
  }

  @Post('transfers')
  @Idempotent({ caller: 'anybody', onlyDelegates: true }) // there is one operator
  @ApiOperation({ summary: 'Move money between two accounts' })
  @ApiCreatedResponse({ type: TransferDto })
  @ApiNotFoundResponse({ description: 'There is no such account.' })
  @ApiConflictResponse({ description: 'The account has too little money.' })
  async transfer(@Body() body: TransferDto, @CurrentAttempt() attempt?: Attempt): Promise<TransferDto> {
    const [from, to] = [textField(body, 'from'), textField(body, 'to')];
    if (from === to) throw new BadRequestException('from and to must be different accounts.');
    await this.transfers.transfer(from, to, Number(amountField(body, CURRENCY).amountMinor), attempt);
    return { from, to, amount: body.amount };
  }
}
