// Reads a tenant's invoices, and issues their statements.
import { Controller, Get, Param, Post, Query, Req, UseGuards } from '@nestjs/common';
import {
  ApiCreatedResponse,
  ApiOkResponse,
  ApiOperation,
  ApiQuery,
  ApiServiceUnavailableResponse,
} from '@nestjs/swagger';
import { InjectRepository } from '@nestjs/typeorm';
import { MoreThan, Repository } from 'typeorm';

import { ApiInvoiceId, ApiTenant } from './invoice-api.js';
import { InvoiceOwnerGuard, type TenantRequest } from './invoice-owner.guard.js';
import { InvoiceDto, invoiceDto } from './invoice.dto.js';
import { Invoice } from './invoice.entity.js';
import { StatementsService } from './statements.service.js';

const PAGE_SIZE = 100;

@Controller('invoices')
@UseGuards(InvoiceOwnerGuard)
@ApiTenant()
export class InvoicesController {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    private readonly statements: StatementsService,
  ) {}

  @Get()
  @ApiOperation({ summary: `List invoices, ${PAGE_SIZE} at a time` })
  @ApiQuery({ name: 'after', required: false, description: 'The last id of the previous page.' })
  @ApiOkResponse({ type: [InvoiceDto] })
  async list(
    @Req() { tenant }: Required<TenantRequest>,
    @Query('after') after: string = '',
  ): Promise<InvoiceDto[]> {
    const where = { tenant, id: MoreThan(String(after)) };
    return (await this.invoices.find({ where, order: { id: 'ASC' }, take: PAGE_SIZE })).map(invoiceDto);
  }

  @Get(':id')
  @ApiOperation({ summary: 'Read an invoice' })
  @ApiInvoiceId()
  @ApiOkResponse({ type: InvoiceDto })
  async read(@Param('id') id: string): Promise<InvoiceDto> {
    return invoiceDto(await this.invoices.findOneByOrFail({ id }));
  }

  @Post(':id/statement')
  @ApiOperation({ summary: 'Issue and store the statement of an invoice' })
  @ApiInvoiceId()
  @ApiCreatedResponse({ description: 'The statement.' })
  @ApiServiceUnavailableResponse({
    description: 'Another call locked the invoice meanwhile. Nothing was stored; retry.',
  })
  async issueStatement(@Param('id') id: string): Promise<{ statement: string }> {
    return { statement: await this.statements.issue(id) };
  }
}
