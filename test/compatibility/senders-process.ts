/* A replica with bare `@Idempotent()` methods, for senders.full.spec.ts. It counts its runs. */
import 'reflect-metadata';

import { Body, Controller, HttpException, Inject, Module, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import {
  aesGcmEncryption,
  CurrentAttempt,
  DistributedLockModule,
  Idempotent,
  type Attempt,
} from 'nestjs-distributed-lock';

import { optionsWithJournalAt } from './release-options.js';

let runs = 0;
const run = () => `${process.argv[2]} ${(runs += 1)}`;
const declined = () => new HttpException('Declined', 402);

class Billing {
  @Idempotent()
  async topUp(_walletId: string, _cents: number) {
    return run();
  }

  @Idempotent()
  async pay(_invoiceId: string) {
    return run();
  }

  @Idempotent('report:<id>')
  async report(id: string) {
    return `${run()} ${id}`;
  }

  @Idempotent('charge:<id>')
  async charge(id: string, card: string, @CurrentAttempt() attempt?: Attempt) {
    const send = (_: string, key: string) => (card === 'empty' ? Promise.reject(declined()) : key);
    return attempt!.step('charge', card, send, { onUnknown: 'reject', isStoredRefusal: () => true });
  }
}

@Controller(':id')
class Routes {
  @Inject(Billing) billing!: Billing;

  @Post('top-up')
  topUp(@Param('id') id: string) {
    return this.billing.topUp(id, 50);
  }

  @Post('pay')
  pay(@Param('id') id: string) {
    return this.billing.pay(id);
  }

  @Post('report')
  report(@Param('id') id: string) {
    return this.billing.report(id);
  }

  @Post('charge')
  charge(@Param('id') id: string, @Body('card') card: string) {
    return this.billing.charge(id, card);
  }

  @Post('fingerprint')
  @Idempotent({ caller: 'anybody', fingerprint: () => 'same' })
  async fingerprint() {
    return run();
  }

  @Post('order')
  @Idempotent('order:<id>')
  async order(@Param('id') id: string, @Body('card') card: string) {
    const receipt = `${run()} ${id}`;
    if (card === 'empty') throw declined();
    return receipt;
  }
}

const apps: { close(): Promise<void> }[] = [];

const commands = {
  async start(store: string, isEncrypted: boolean) {
    const encrypted = isEncrypted ? { encryption: aesGcmEncryption([Buffer.alloc(32, 1)]) } : {};
    const locks = DistributedLockModule.forRoot({
      store,
      namespace: 'shop',
      ...optionsWithJournalAt(store, encrypted),
    });
    class App {}
    Module({ imports: [locks], controllers: [Routes], providers: [Billing] })(App);
    const app = await NestFactory.create(App, {
      logger: false,
      abortOnError: false,
      forceCloseConnections: true,
    });
    app.use((request: { headers: Record<string, string> }, _: unknown, next: () => void) => {
      Object.assign(request, JSON.parse(request.headers['x-test']!));
      next();
    });
    apps.push(app);
    await app.listen(0, '127.0.0.1');
    return app.getUrl();
  },
  runs: () => runs,
  stop: () => apps.pop()?.close(),
};
export type Commands = typeof commands;

process.on('message', ([name, args]: [keyof Commands, never[]]) => {
  Promise.try(() => (commands[name] as (...given: never[]) => unknown)(...args)).then(
    (value) => process.send!({ value }),
    (error: Error) => process.send!({ error: error.stack }),
  );
});
process.once('disconnect', () => process.exit(0));
