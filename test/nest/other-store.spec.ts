import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DataSource } from 'typeorm';

import { DistributedLockModule, LockService } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';

import { removeDatabaseFolder } from '../../libs/distributed-lock/test/database-folder.js';
import { databases } from '../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../support/invoices.js';

const entities = [Invoice, InvoiceLine, Label];

describe('an application that gets another lock store while it is developed', () => {
  it('continues with its existing rows, without a cleanup of its database', async () => {
    const folder = mkdtempSync(join(tmpdir(), 'other-store-'));
    const database = await databases.sqlite.start();
    const pay = async (store: string, paid: number): Promise<number | undefined> => {
      const { options } = database.source({ entities, synchronize: true });
      @Module({
        imports: [
          TypeOrmModule.forRoot(options),
          DistributedLockModule.forRoot({ store }),
          DistributedLockTypeOrmModule.forRoot(),
        ],
      })
      class Root {}
      const app = await NestFactory.createApplicationContext(Root, {
        logger: ['error'],
        abortOnError: false,
      });
      const invoices = app.get(DataSource).getRepository(Invoice);
      await app.get(LockService).withLock('invoice:42', () => invoices.save({ id: '42', paid }));
      const row = await invoices.findOneBy({ id: '42' });
      await app.close();
      return row?.paid;
    };
    const stores = ['memory:', `sqlite:${join(folder, 'locks.db')}`, 'memory:'];
    for (const [i, store] of stores.entries()) expect(await pay(store, i)).toBe(i);
    await database.stop();
    removeDatabaseFolder(folder);
  });
});
