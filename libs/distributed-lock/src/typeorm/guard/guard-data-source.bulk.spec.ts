import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { DataSource, type EntityManager, EntitySchema } from 'typeorm';

import { removeDatabaseFolder } from '../../../test/database-folder.js';
import { LockService } from '../../locks/index.js';
import { memoryStore } from '../../stores/memory/index.js';
import { lockTokenColumn } from '../fence/index.js';
import { GuardExpressions } from './expression/guard-expression.js';
import { guardDataSource } from './guard-data-source.js';

const Line = new EntitySchema<{ id: number; orderId: number; lockToken: number }>({
  name: 'line',
  columns: {
    id: { type: 'int', primary: true },
    orderId: { type: 'int' },
    lockToken: lockTokenColumn('order:<orderId>'),
  },
});

const WRITES = Object.entries<(manager: EntityManager, rows: object[]) => Promise<unknown>>({
  'insert()': (manager, rows) => manager.insert(Line, rows),
  'orIgnore()': (manager, rows) =>
    manager.createQueryBuilder().insert().into(Line).values(rows).orIgnore().execute(),
  'save()': (manager, rows) => manager.save(Line, rows),
});

afterEach(() => jest.restoreAllMocks());

it.each(WRITES)('builds one guard for each lock key in %s of many rows', async (_, write) => {
  const folder = mkdtempSync(join(tmpdir(), 'bulk-'));
  const database = join(folder, 'app.db');
  const dataSource = new DataSource({
    type: 'better-sqlite3',
    database,
    entities: [Line],
    synchronize: true,
  });
  await dataSource.initialize();
  const locks = new LockService({ stores: { default: memoryStore() } });
  guardDataSource(dataSource, locks);
  const keys = ['order:0', 'order:1'];
  const rows = Array.from({ length: 20 }, (_, id) => ({ id, orderId: id % 2 }));

  const guardedKeys = await locks.withLock(keys, { ttlMs: 120_000 }, async () => {
    const forInsert = jest.spyOn(GuardExpressions.prototype, 'forInsert');
    await write(dataSource.manager, rows);
    return forInsert.mock.calls.map(([{ key }]) => key);
  });
  await locks.close(0);
  await dataSource.destroy();
  removeDatabaseFolder(folder);

  expect(guardedKeys).toEqual(keys);
});
