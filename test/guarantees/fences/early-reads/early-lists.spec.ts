// Saving a list of children removes those that it lacks, even if the parent gets no UPDATE.
import { lockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { EntitySchema } from 'typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { Owners } from '../../../support/owners.js';
import { apart } from './contention.js';

interface Cart {
  id: number;
  lockToken?: number;
  lines: { id: string; cart?: Cart }[];
}

describeOnDatabases(['sqlite'], 'A list that was loaded before the lock', (start) => {
  let owners: Owners;
  afterEach(() => owners.stop());

  async function setUp(orphanedRowAction: 'nullify' | 'delete' | 'disable') {
    const cart = new EntitySchema<Cart>({
      name: 'cart',
      columns: { id: { type: 'int', primary: true }, lockToken: lockTokenColumn('cart:<id>') },
      relations: { lines: { type: 'one-to-many', target: 'line', inverseSide: 'cart', cascade: true } },
    });
    const line = new EntitySchema<Cart['lines'][number]>({
      name: 'line',
      columns: { id: { type: 'text', primary: true } },
      relations: { cart: { type: 'many-to-one', target: 'cart', inverseSide: 'lines', orphanedRowAction } },
    });
    owners = await Owners.on(await start(), [cart, line]);
    const { dataSource, locks } = await owners.add();
    const carts = dataSource.getRepository(cart);
    const locked = (work: () => Promise<unknown>) => apart(() => locks.withLock('cart:1', work));
    await locked(() => carts.insert({ id: 1 }));
    const load = () => carts.findOneOrFail({ where: { id: 1 }, relations: { lines: true } });
    return {
      locked,
      load,
      add: (loaded: Cart, id: string) => (loaded.lines.push({ id }), carts.save(loaded)),
      lines: async () => (await load()).lines.map(({ id }) => id).sort(),
    };
  }

  it.each(['nullify', 'delete'] as const)('cannot %s the child of another owner', async (action) => {
    const { locked, load, add, lines } = await setUp(action);
    const early = await load();
    await locked(async () => add(await load(), 'desk'));
    await expect(locked(() => add(early, 'lamp'))).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    await locked(async () => add(await load(), 'lamp'));
    expect(await lines()).toEqual(['desk', 'lamp']);
  });

  it('is saved if its missing children stay', async () => {
    const { locked, load, add, lines } = await setUp('disable');
    const [first, second] = [await load(), await load()];
    await locked(() => add(first, 'desk'));
    await locked(() => add(second, 'lamp'));
    expect(await lines()).toEqual(['desk', 'lamp']);
  });
});
