// Saves a row that it has read before its lock. Arguments: a SQLite file, and how the application treats warnings.
import 'reflect-metadata';

import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, LockService } from 'nestjs-distributed-lock';
import {
  createLockTables,
  FencedBy,
  guardDataSource,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, PrimaryColumn } from 'typeorm';

import { databaseAt } from '../../support/store-places.js';

@Entity()
@FencedBy('account:<id>')
class Account {
  @PrimaryColumn({ type: 'int' }) id!: number;
  @Column({ type: 'int' }) balance!: number;
  @LockTokenColumn() lockToken!: number;
}

const [file = '', setup] = process.argv.slice(2);
if (setup === 'a listener')
  process.on('warning', (warning) => console.log(`heard ${Reflect.get(warning, 'code')}`));
const app = await NestFactory.createApplicationContext(DistributedLockModule.forRoot({ store: 'memory:' }), {
  logger: setup === 'a logger without warnings' ? ['error'] : ['warn'],
});
const locks = app.get(LockService);
const dataSource = await databaseAt(file, { entities: [Account], synchronize: true }).initialize();
await createLockTables(dataSource);
await dataSource.manager.insert(Account, { id: 1, balance: 0 });
guardDataSource(dataSource, locks);
const account = await dataSource.manager.findOneByOrFail(Account, { id: 1 });
await locks.withLock('account:1', () => dataSource.manager.save(Object.assign(account, { balance: 1 })));
await app.close();
await dataSource.destroy();
