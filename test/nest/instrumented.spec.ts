import { Injectable, Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { getRepositoryToken, InjectRepository, TypeOrmModule } from '@nestjs/typeorm';
import { Registry } from 'prom-client';
import { DataSource, Repository } from 'typeorm';

import {
  CurrentLease,
  DistributedLockModule,
  IdempotencyKey,
  Idempotent,
  Lease,
  Locked,
  LockContext,
  LockEvents,
  LockService,
} from 'nestjs-distributed-lock';
import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
import { DistributedLockTypeOrmModule, insertOnce } from 'nestjs-distributed-lock/typeorm';

import { Invoice, InvoiceLine, Label } from '../support/invoices.js';
import { databases } from '../support/databases.js';

const entities = [Invoice, InvoiceLine, Label];

@Injectable()
class Billing {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    private readonly context: LockContext,
  ) {}

  @Idempotent('payment:<id>')
  @Locked('invoice:<id>')
  async pay(id: string, @IdempotencyKey() key?: string, @CurrentLease() lease?: Lease): Promise<unknown> {
    await this.invoices.save({ id, paid: 1 });
    return { key, isSame: lease?.token === this.context.token };
  }
}

/**
 * What `@nestjs/observe` does, which `nest new` puts into `main.ts`: each provider is behind a proxy, and its methods run on the real object
 * if that has private members.
 */
function traced<T>(instance: T): T {
  if (typeof instance !== 'object' || instance === null || instance instanceof Map) return instance;
  return new Proxy(instance, {
    get(target, name) {
      const value: unknown = Reflect.get(target, name);
      const isMethod =
        typeof value === 'function' && name !== 'constructor' && !/^class\b/.test(String(value));
      return isMethod ? (...args: unknown[]) => Reflect.apply(value, target, args) as unknown : value;
    },
  });
}

describe('an application whose providers are behind proxies, as nest new makes it', () => {
  it('locks, replays repeated calls, guards its tables, and counts', async () => {
    const database = await databases.sqlite.start();
    const { options } = database.source({ entities, synchronize: true });
    const registry = new Registry();
    @Module({
      imports: [
        TypeOrmModule.forRoot(options),
        TypeOrmModule.forFeature(entities),
        DistributedLockModule.forRoot({ store: 'memory:' }),
        DistributedLockTypeOrmModule.forRoot(),
        LockMetricsModule.forRoot({ registry }),
      ],
      providers: [Billing],
    })
    class Root {}
    const instrument = { instanceDecorator: traced };
    const app = await NestFactory.createApplicationContext(Root, {
      instrument,
      logger: ['error'],
      abortOnError: false,
    });
    const seen: string[] = [];
    app.get(LockEvents).subscribe(({ type }) => void seen.push(type));

    const result = { key: 'payment:42', isSame: true };
    expect(await app.get(Billing).pay('42')).toEqual(result);
    expect(await app.get(Billing).pay('42')).toEqual(result);
    expect(seen).toEqual(expect.arrayContaining(['acquired', 'released', 'idempotency-replayed']));

    const invoices = app.get<Repository<Invoice>>(getRepositoryToken(Invoice));
    await expect(invoices.update('42', { paid: 2 })).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    await app.get(LockService).withLock('invoice:42', () => invoices.update('42', { paid: 3 }));
    expect(await invoices.findOneBy({ id: '42' })).toMatchObject({ paid: 3 });
    const dataSource = app.get(DataSource);
    expect(await insertOnce(Label, { name: 'urgent' }, { dataSource })).toMatchObject({ inserted: true });
    expect(await registry.metrics()).toMatch(/^idempotency_calls_total\{.*outcome="replayed"\} 1$/m);
    await app.close();
    await database.stop();
  });
});
