/* A replica of a wallet service with a bare `@Idempotent()`, for bare-top-ups.matrix.spec.ts. */
import 'reflect-metadata';

import { AsyncLocalStorage } from 'node:async_hooks';
import { appendFileSync } from 'node:fs';

import { Body, Controller, Headers, HttpException, Inject, Module, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, IdempotencyService, Idempotent, Locked } from 'nestjs-distributed-lock';

import { serveCommands } from '../../../support/processes/serve-commands.js';

export type Kill = 'before the charge' | 'after the charge' | 'after the credit';

/** What only the test knows of a request. The library must not see which top-up it belongs to. */
export interface Script {
  readonly topUp: number;
  readonly kill?: Kill | undefined;
}

interface Places {
  readonly store: string;
  readonly provider: string;
  /** A file with one line for each credit. */
  readonly ledger: string;
}

/** Shorter than by default, so that the test need not wait long for a dead owner or a hanging provider. */
const LEASE_MS = 3_000;
const PROVIDER_TIMEOUT_MS = 1_000;

const scripts = new AsyncLocalStorage<Script>();
let places: Places;
let calls: IdempotencyService;

function pass(moment: Kill): void {
  if (scripts.getStore()!.kill === moment) process.kill(process.pid, 'SIGKILL');
}

class Wallets {
  @Idempotent()
  @Locked('wallet:<walletId>')
  async topUp(walletId: string, cents: number) {
    const { topUp } = scripts.getStore()!;
    pass('before the charge');
    const signal = AbortSignal.timeout(PROVIDER_TIMEOUT_MS);
    const { status } = await fetch(`${places.provider}/charges`, {
      method: 'POST',
      body: `${topUp}`,
      signal,
    });
    if (status !== 201) throw new HttpException('Not paid', status);
    pass('after the charge');
    appendFileSync(places.ledger, `${topUp}\n`);
    pass('after the credit');
    return { walletId, cents };
  }
}

@Controller()
class Routes {
  @Inject(Wallets) wallets!: Wallets;

  @Post('top-ups')
  topUp(@Body('wallet') wallet: string, @Body('cents') cents: number, @Headers('x-script') script: string) {
    return scripts.run(JSON.parse(script), () => this.wallets.topUp(wallet, cents));
  }
}

const commands = {
  async start(given: Places) {
    places = given;
    const locks = DistributedLockModule.forRoot({
      store: places.store,
      namespace: 'wallets',
      defaults: { ttlMs: LEASE_MS },
      idempotency: { defaults: { leaseMs: LEASE_MS } },
    });
    class App {}
    Module({ imports: [locks], controllers: [Routes], providers: [Wallets] })(App);
    const app = await NestFactory.create(App, { logger: false, abortOnError: false });
    app.use((request: { headers: Record<string, string>; user?: object }, _: unknown, next: () => void) => {
      request.user = { id: request.headers['x-login'] };
      next();
    });
    await app.listen(0, '127.0.0.1');
    calls = app.get(IdempotencyService);
    return app.getUrl();
  },
  listed: async () => (await calls.unfinished()).map(({ caller, key }) => `${caller} ${key}`),
};
export type Commands = typeof commands;

serveCommands(commands);
