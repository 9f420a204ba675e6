// The application of a replica in killed-payments.full.spec.ts. It serves the method `book()` of a given service over HTTP.
import 'reflect-metadata';

import {
  Body,
  Controller,
  Inject,
  Module,
  Post,
  type INestApplication,
  type ModuleMetadata,
  type Type,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, IdempotencyService } from 'nestjs-distributed-lock';

export interface Places {
  readonly store: string;
  /** The file of charges, or the URL of the database. */
  readonly ledger: string;
  /** Both default to the library's values. */
  readonly ttlMs?: number;
  readonly leaseMs?: number;
}

export interface Payment {
  readonly loanId: string;
  readonly paymentId: string;
  readonly cents: number;
}

/** What `book()` has thrown. Neither field is set if it has returned. */
export interface Outcome {
  readonly code?: string;
  readonly key?: string;
}

interface Shop {
  readonly service: Type<{ book(loanId: string, paymentId: string, cents: number): Promise<unknown> }>;
  imports?(places: Places): NonNullable<ModuleMetadata['imports']>;
  onOpen(places: Places, app: INestApplication): unknown;
  /** Wraps each call of `book()`. */
  around?(payment: Payment, book: () => Promise<unknown>): Promise<unknown>;
  /** Makes the process kill itself in the work of a payment. */
  dieInWork(): void;
}

export type Commands = ReturnType<typeof commandsOf>;

function commandsOf(shop: Shop) {
  let app: INestApplication;

  @Controller()
  class Payments {
    constructor(@Inject(shop.service) private readonly service: InstanceType<Shop['service']>) {}

    @Post()
    pay(@Body() payment: Payment): Promise<Outcome> {
      const book = () => this.service.book(payment.loanId, payment.paymentId, payment.cents);
      return (shop.around?.(payment, book) ?? book()).then(
        () => ({}),
        (error: Error & Outcome) => ({ code: error.code ?? String(error), key: error.key }),
      );
    }
  }

  return {
    /** Returns the URL. */
    async open(places: Places) {
      const { store, ttlMs, leaseMs } = places;
      const options = {
        store,
        namespace: 'shop',
        defaults: { ttlMs },
        idempotency: { defaults: { leaseMs } },
      };
      @Module({
        imports: [DistributedLockModule.forRoot(options), ...(shop.imports?.(places) ?? [])],
        controllers: [Payments],
        providers: [shop.service],
      })
      class Application {}
      app = await NestFactory.create(Application, { logger: false, abortOnError: false });
      app.enableShutdownHooks();
      await app.init();
      await shop.onOpen(places, app);
      await app.listen(0, '127.0.0.1');
      return app.getUrl();
    },
    /** Never responds. */
    dieInWork: () => new Promise<void>(() => shop.dieInWork()),
    unfinished: () => app.get(IdempotencyService).unfinished(),
  };
}

export function serve(shop: Shop): void {
  const commands = commandsOf(shop);
  process.once('disconnect', () => process.exit());
  process.on('message', ([name, args]: [keyof Commands, unknown[]]) => {
    void (async () => Reflect.apply(commands[name], commands, args))().then(
      (value) => process.send?.({ value }),
      (error: unknown) => process.send?.({ error: String(error) }),
    );
  });
}
