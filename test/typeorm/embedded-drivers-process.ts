// Boots on PGlite or pg-mem with the guard, and then as its error advises. Jest cannot load PGlite.
import { createRequire } from 'node:module';
import { join } from 'node:path';

import type { DynamicModule } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { DistributedLockModule, LockService } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule, FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { DataSource, Entity, PrimaryColumn } from 'typeorm';

const [folder = '', name] = process.argv.slice(2);
const load = createRequire(join(folder, 'package.json'));

@Entity()
@FencedBy('bill:<id>')
class Bill {
  @PrimaryColumn('int') id!: number;
  @LockTokenColumn() lockToken?: number;
}

function driver(): unknown {
  if (name === 'PGlite') return new (load('typeorm-pglite').PGliteDriver)({}).driver;
  const db = load('pg-mem').newDb();
  db.public.registerFunction({ name: 'version', implementation: () => 'PostgreSQL 15.0' });
  db.public.registerFunction({ name: 'current_database', implementation: () => 'test' });
  return db.adapters.createPg();
}

async function run(imports: DynamicModule[]): Promise<void> {
  const dataSource = await new DataSource({
    type: 'postgres',
    driver: driver(),
    entities: [Bill],
  }).initialize();
  await dataSource.query('CREATE TABLE bill (id int PRIMARY KEY, "lockToken" bigint NOT NULL DEFAULT 0)');
  dataSource.setOptions({ synchronize: true }); // pg-mem cannot run the synchronization of this TypeORM
  const providers = [{ provide: DataSource, useFactory: () => dataSource }];
  const database = { module: class Database {}, global: true, providers, exports: [DataSource] };
  try {
    const app = await Test.createTestingModule({ imports: [database, ...imports] }).compile();
    await app.init();
    await app.get(LockService).withLock('bill:1', () => dataSource.manager.insert(Bill, { id: 1 }));
    await app.close();
  } catch (error) {
    console.log((error as Error).message.replaceAll('\n', ' '));
  }
  console.log(`${(await dataSource.query('SELECT id FROM bill')).length} rows`);
  await dataSource.destroy();
}

const locks = () => DistributedLockModule.forRoot({ store: 'memory:', namespace: 'test' });
await run([locks(), DistributedLockTypeOrmModule.forRoot()]);
const { LockTesting } = await import('nestjs-distributed-lock/testing');
LockTesting.setup({ afterEach: () => undefined });
await run([]);
await LockTesting.uninstall();
