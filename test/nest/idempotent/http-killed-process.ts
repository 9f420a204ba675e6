import 'reflect-metadata';

import type { Server } from 'node:http';
import type { AddressInfo } from 'node:net';

import {
  Controller,
  Module,
  Post,
  StreamableFile,
  UseInterceptors,
  type CallHandler,
  type ExecutionContext,
  type NestInterceptor,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, Idempotent, memoryStore } from 'nestjs-distributed-lock';
import { mergeMap, type Observable } from 'rxjs';

import { idempotencyStoreAt } from '../../support/store-places.js';

/** What the application reports to its parent. */
export type KilledAppNews =
  | { readonly type: 'listening'; readonly port: number }
  | { readonly type: 'ran' | 'stopped'; readonly path: string };

function report(news: KilledAppNews): void {
  process.send?.(news);
}

const never = new Promise<never>(() => undefined);
const [place = '', stops] = process.argv.slice(2);

interface Requested {
  readonly url: string;
  readonly headers: Readonly<Record<string, unknown>>;
}

/** Stops for good where the handler has returned. */
class StopsBehind implements NestInterceptor {
  intercept(context: ExecutionContext, next: CallHandler): Observable<unknown> {
    const { url } = context.switchToHttp().getRequest<Requested>();
    const stop = async (value: unknown): Promise<unknown> => {
      if (!stops || url.endsWith('stored')) return value;
      report({ type: 'stopped', path: url });
      return never;
    };
    return next.handle().pipe(mergeMap(stop));
  }
}

class Customer {
  constructor(readonly id: number) {}
  get name(): string {
    return `customer ${this.id}`;
  }
}

@Controller()
@UseInterceptors(StopsBehind)
class Responses {
  @Post('plain')
  @Idempotent()
  async plain(): Promise<object> {
    report({ type: 'ran', path: '/plain' });
    return Promise.resolve({ by: process.pid });
  }

  @Post('file')
  @Idempotent()
  async file(): Promise<StreamableFile> {
    report({ type: 'ran', path: '/file' });
    return Promise.resolve(new StreamableFile(Buffer.from(`file of ${process.pid}`), { type: 'text/csv' }));
  }

  @Post('entity')
  @Idempotent()
  async entity(): Promise<Customer> {
    report({ type: 'ran', path: '/entity' });
    return Promise.resolve(new Customer(process.pid));
  }

  /** Stops when its response is stored, and before a byte of it has been sent. */
  @Post('stored')
  @Idempotent()
  async stored(): Promise<Customer> {
    report({ type: 'ran', path: '/stored' });
    return Promise.resolve(new Customer(process.pid));
  }
}

const locks = DistributedLockModule.forRoot({
  store: memoryStore(),
  idempotency: { store: idempotencyStoreAt(place), caller: 'anybody' },
});
class App {}
Module({ imports: [locks], controllers: [Responses] })(App);
const app = await NestFactory.create(App, { logger: ['error'] });
app.use((request: Requested, response: { end: unknown }, next: () => void) => {
  if (stops && request.url.endsWith('stored'))
    response.end = () => report({ type: 'stopped', path: request.url });
  next();
});
await app.listen(0, '127.0.0.1');
const { port } = (app.getHttpServer() as Server).address() as AddressInfo;
process.once('disconnect', () => process.exit(0));
report({ type: 'listening', port });
