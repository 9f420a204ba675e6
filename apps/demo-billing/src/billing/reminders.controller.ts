// Payment reminders over HTTP. A mail server has no idempotency keys, so nothing can tell whether a crashed request has
// sent its mail. The route has the default `onCrash`: its retries are rejected until an operator settles the call.
import { setTimeout as sleep } from 'node:timers/promises';

import { Controller, Inject, Logger, Param, Post, UseGuards } from '@nestjs/common';
import { ApiCreatedResponse, ApiOperation } from '@nestjs/swagger';
import { Idempotent } from 'nestjs-distributed-lock';

import { appConfig, type AppConfig } from '../config/app.config.js';
import { ApiInvoiceId, ApiTenant } from './invoice-api.js';
import { InvoiceOwnerGuard, type TenantRequest } from './invoice-owner.guard.js';

@Controller('invoices')
@UseGuards(InvoiceOwnerGuard)
@ApiTenant()
export class RemindersController {
  readonly #logger = new Logger('ReminderMailer');

  constructor(@Inject(appConfig.KEY) private readonly config: AppConfig) {}

  @Post(':id/reminders')
  @Idempotent({ caller: ({ tenant }: TenantRequest) => tenant })
  @ApiOperation({ summary: 'Mail a reminder. After a crash, it waits for an operator' })
  @ApiInvoiceId()
  @ApiCreatedResponse({ description: 'The reminder is mailed.' })
  async remind(@Param('id') id: string): Promise<{ mailed: boolean }> {
    // These two lines stand for a mail server, which delivers the mail before it responds.
    this.#logger.log(`Mailed a reminder for ${id}`);
    await sleep(this.config.sandboxDelayMs);
    return { mailed: true };
  }
}
