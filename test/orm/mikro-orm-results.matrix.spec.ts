import { IdempotencyService, memoryIdempotencyStore } from 'nestjs-distributed-lock';

import { mikroOrmPackage, unconnectedMikroOrm } from './libraries.js';

it.each([6, 7] as const)('advises toObject() for a MikroORM %i entity, and replays that', async (version) => {
  class Account {
    id!: number;
    balance!: number;
  }
  const { EntitySchema, wrap } = await mikroOrmPackage(version);
  const properties = { id: { type: 'integer', primary: true }, balance: { type: 'integer' } } as const;
  const entities = [new EntitySchema({ class: Account, properties })];
  const orm = await unconnectedMikroOrm(version, entities);
  const reasons: string[] = [];
  const calls = new IdempotencyService({
    store: memoryIdempotencyStore(),
    onEvent: (event) => void (event.type === 'result-omitted' && reasons.push(String(event.cause))),
  });
  const data = { id: 1, balance: 5 };
  const em = orm.em.fork();
  for (const [i, account] of [em.map(Account, data), Object.assign(new Account(), data)].entries()) {
    await calls.runOnce(`entity:${i}`, {}, () => account);
    await calls.runOnce(`data:${i}`, {}, () => wrap(account).toObject());
    expect(await calls.runOnce(`data:${i}`, {}, () => 'ran again')).toEqual(data);
  }
  await Promise.all([calls.close(), orm.close()]);
  expect(reasons).toEqual(Array(2).fill(expect.stringContaining('Return wrap(entity).toObject().')));
});
