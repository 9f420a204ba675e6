import 'reflect-metadata';

import { createHmac } from 'node:crypto';
import type { Server } from 'node:http';
import type { AddressInfo } from 'node:net';

import {
  Body,
  Controller,
  Get,
  Headers,
  HttpCode,
  Module,
  Post,
  Req,
  UnauthorizedException,
  type RawBodyRequest,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, Idempotent, memoryStore } from 'nestjs-distributed-lock';

import { idempotencyStoreAt } from '../../support/store-places.js';

export interface StripeEvent {
  readonly id: string;
  /** How many deliveries are still to come: it changes from one to the next. */
  readonly pending_webhooks: number;
  readonly data: { readonly object: { readonly customer: string; readonly amount: number } };
}

/** The messages that the application sends to its parent. */
export type WebhookNews = { readonly type: 'listening'; readonly port: number } | { readonly type: 'begun' };

/** As Stripe signs: `t=<seconds>,v1=<HMAC of time and body>`. */
function signatureOf(seconds: string, body: string): string {
  return `t=${seconds},v1=${createHmac('sha256', 'whsec_test').update(`${seconds}.${body}`).digest('hex')}`;
}

/** Shorter than by default, so that a test need not wait long for a dead owner. */
const LEASE_MS = 3_000;
const [, , place, role] = process.argv;

@Controller('webhooks')
class Webhooks {
  readonly #credited: string[] = [];

  @Post('stripe')
  @HttpCode(200)
  @Idempotent('stripe:<event.id>', { leaseMs: LEASE_MS, onCrash: 'rerun' })
  async receive(
    @Headers('stripe-signature') signature: string,
    @Body() event: StripeEvent,
    @Req() request: RawBodyRequest<object>,
  ): Promise<object> {
    const seconds = /^t=(\d+),/.exec(signature)?.[1] ?? '';
    if (signature !== signatureOf(seconds, String(request.rawBody))) throw new UnauthorizedException();
    report({ type: 'begun' });
    if (role === 'hangs') await new Promise(() => undefined);
    this.#credited.push(event.data.object.customer);
    return { received: event.id };
  }

  /** The customers, once for each credit. */
  @Get('credited')
  credited(): readonly string[] {
    return this.#credited;
  }
}

function report(news: WebhookNews): void {
  process.send?.(news);
}

if (place) {
  const idempotency = { store: idempotencyStoreAt(place) };
  class App {}
  Module({
    imports: [DistributedLockModule.forRoot({ store: memoryStore(), idempotency })],
    controllers: [Webhooks],
  })(App);
  const app = await NestFactory.create(App, { logger: ['error'], rawBody: true });
  await app.listen(0, '127.0.0.1');
  process.once('disconnect', () => void app.close().finally(() => process.exit(0)));
  report({ type: 'listening', port: ((app.getHttpServer() as Server).address() as AddressInfo).port });
}
