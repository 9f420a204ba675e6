// Checkouts over HTTP: the tenant's routes, the page to which the customer returns, and the provider's webhook.
import type { ServerResponse } from 'node:http';

import {
  type ArgumentsHost,
  Body,
  Catch,
  ConflictException,
  Controller,
  Delete,
  type ExceptionFilter,
  Get,
  Header,
  HttpCode,
  NotFoundException,
  Param,
  Post,
  Redirect,
  UseFilters,
  UseGuards,
} from '@nestjs/common';
import {
  ApiConflictResponse,
  ApiCreatedResponse,
  ApiExcludeController,
  ApiNoContentResponse,
  ApiOperation,
} from '@nestjs/swagger';

import { ApiInvoiceId, ApiTenant } from '../billing/invoice-api.js';
import { InvoiceOwnerGuard } from '../billing/invoice-owner.guard.js';
import { textField } from '../http/body-fields.js';
import {
  ApiRequestId,
  PendingPaymentDto,
  pendingPaymentDto,
  RequestId,
} from '../http/pending-payment-api.js';
import type { Checkout } from './checkout.entity.js';
import { Checkouts } from './checkouts.js';
import { isInReview, NOT_FOUND_PAGE, resultPage } from './result-page.js';

@Controller('invoices/:id/checkouts')
@UseGuards(InvoiceOwnerGuard)
@ApiTenant()
export class CheckoutsController {
  constructor(private readonly checkouts: Checkouts) {}

  @Post()
  @ApiOperation({ summary: 'Start a checkout, and end an abandoned one' })
  @ApiInvoiceId()
  @ApiRequestId()
  @ApiCreatedResponse({
    type: PendingPaymentDto,
    description: 'Send the customer to `url`. If a pending one has none, retry.',
  })
  @ApiConflictResponse({ description: 'The invoice is paid or void, or another payment is in progress.' })
  async open(@Param('id') id: string, @RequestId() requestId: string): Promise<PendingPaymentDto> {
    return pendingPaymentDto(await this.checkouts.open(id, requestId));
  }

  @Delete()
  @HttpCode(204)
  @ApiOperation({ summary: 'End the open checkout, to void the invoice or to pay it by card' })
  @ApiInvoiceId()
  @ApiNoContentResponse({ description: 'No checkout is open.' })
  @ApiConflictResponse({ description: 'The checkout was paid meanwhile, or is still pending.' })
  async cancel(@Param('id') id: string): Promise<void> {
    const pending = await this.checkouts.pendingOf(id);
    const status = pending && (await this.checkouts.cancel(pending.id))?.status;
    if (status === 'PENDING' || status === 'SUCCEEDED')
      throw new ConflictException(`The checkout is ${status}.`);
  }
}

/** A customer gets a page, and not JSON. */
@Catch(NotFoundException)
class UnknownCheckoutFilter implements ExceptionFilter {
  catch(_: NotFoundException, host: ArgumentsHost): void {
    host
      .switchToHttp()
      .getResponse<ServerResponse>()
      .writeHead(404, { 'Content-Type': 'text/html; charset=utf-8' })
      .end(NOT_FOUND_PAGE);
  }
}

/**
 * These routes need no login. That is safe because a checkout's id cannot be guessed, and because a payment's result is
 * taken only from the provider, never from the request.
 */
@Controller()
@ApiExcludeController()
export class CheckoutResultsController {
  constructor(private readonly checkouts: Checkouts) {}

  @Get('checkouts/:id')
  @UseFilters(UnknownCheckoutFilter)
  @Header('Content-Type', 'text/html; charset=utf-8')
  async returned(@Param('id') id: string): Promise<string> {
    const row = await this.#current(id);
    return resultPage(row, await this.checkouts.invoiceStatusOf(row));
  }

  /**
   * Handles the button "Try again". The request id is derived from the id of the failed checkout, so a double click
   * starts only one new checkout. If that one has failed too, the retry goes on from there.
   */
  @Post('checkouts/:id/retry')
  @UseFilters(UnknownCheckoutFilter)
  @Redirect('', 303)
  async retry(@Param('id') id: string): Promise<{ url: string }> {
    let row = await this.#current(id);
    if (row.status === 'PENDING' || row.status === 'SUCCEEDED' || isInReview(row))
      return { url: `/checkouts/${id}` };
    try {
      row = await this.checkouts.openAfter(row);
    } catch (error) {
      // On a conflict, redirect to the old checkout, whose page says why the invoice is not due.
      if (!(error instanceof ConflictException)) throw error;
    }
    return { url: pendingPaymentDto(row).url ?? `/checkouts/${row.id}` };
  }

  /** The provider's webhook. If it gets an error response, the provider delivers it again. */
  @Post('webhooks/checkouts')
  @HttpCode(204)
  async notified(@Body() body: { readonly reference: string }): Promise<void> {
    await this.checkouts.settle(textField(body, 'reference'));
  }

  /**
   * Asks the provider for the checkout's state. If that fails, it returns the stored row, and the poller tries again.
   */
  async #current(id: string): Promise<Checkout> {
    const row = await this.checkouts.settle(id).catch(() => this.checkouts.read(id));
    if (!row) throw new NotFoundException(`There is no checkout ${id}.`);
    return row;
  }
}
