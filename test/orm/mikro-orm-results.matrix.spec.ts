import { EntitySchema, MikroORM, wrap } from '@mikro-orm/postgresql';
import { IdempotencyService, memoryIdempotencyStore } from 'nestjs-distributed-lock';

class Account {
  id!: number;
  balance!: number;
}

it('advises toObject() for a MikroORM entity, and replays that', async () => {
  const properties = { id: { type: 'integer', primary: true }, balance: { type: 'integer' } } as const;
  const entities = [new EntitySchema({ class: Account, properties })];
  const orm = await MikroORM.init({ dbName: 'unused', connect: false, entities });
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
