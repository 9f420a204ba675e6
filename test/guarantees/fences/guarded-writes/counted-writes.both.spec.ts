import { describeOnEachDatabase } from '../../../support/databases.js';
import { Invoice } from '../../../support/invoices.js';
import { contents, empty, Owners, seed, type Owner } from '../../../support/owners.js';

describeOnEachDatabase("With mode: 'observe'", (start) => {
  let owners: Owners;
  let owner: Owner;
  let successor: Owner;
  /** Without this library. */
  let plain: Owner;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    owner = await owners.add({ mode: 'observe' });
    successor = await owners.add({ mode: 'observe' });
    plain = await owners.add({ plain: true });
  });
  beforeEach(async () => {
    for (const { events } of [owner, successor]) events.length = 0;
    await empty(plain);
    await seed(plain, '1');
  });
  afterAll(() => owners.stop());

  const passed = () => owner.events.filter(({ type }) => type === 'stale-write-passed');
  const pay = ({ repository }: Owner, paid: number) => repository(Invoice).update('1', { paid });

  it('a stale write passes, and is counted once, with both owners', async () => {
    const lease = await owners.hold(owner, 'invoice:1');
    await lease.run(() => pay(owner, 1));
    expect(passed()).toEqual([]);
    const next = await owners.takeOver(lease, successor);
    await next.run(() => pay(successor, 2));
    await lease.run(() => pay(owner, 3));
    const { name } = owner.locks;
    expect(passed()).toMatchObject([
      {
        key: 'invoice:1',
        entity: 'Invoice',
        late: name,
        successor: { name, token: next.token },
        token: lease.token,
      },
    ]);
    expect(await owner.repository(Invoice).findOneBy({ id: '1' })).toMatchObject({ paid: 3 }); // the lost update
    await next.release();
    await lease.release();
  });

  it('a stale write in a transaction, and one after a known loss of the lock, pass as well', async () => {
    const lease = await owners.hold(owner, 'invoice:1');
    const work = lease.run(async () => {
      const next = await owners.takeOver(lease, successor);
      lease.lose('expired');
      await owner.dataSource.transaction((manager) => manager.update(Invoice, '1', { paid: 4 }));
      await next.release();
    });
    await expect(work).rejects.toMatchObject({ code: 'LEASE_LOST' }); // the lock says it, as it does without guards
    expect(passed()).toHaveLength(1);
    expect(await owner.repository(Invoice).findOneBy({ id: '1' })).toMatchObject({ paid: 4 });
  });

  it('writes exactly what is written without this library', async () => {
    const write = async ({ repository }: Owner): Promise<unknown> => {
      await empty(plain);
      await seed(plain, '1');
      const invoice = await repository(Invoice).findOneByOrFail({ id: '1' });
      await repository(Invoice).save(Object.assign(invoice, { paid: 7 }));
      await repository(Invoice).insert({ id: '2', address: { city: 'Oslo' } });
      await repository(Invoice).delete('2');
      return (await contents(plain))['invoice'];
    };
    const expected = await write(plain);
    expect(await owner.locks.withLock('invoice:1', () => write(owner))).toEqual(expected);
    expect(await write(owner)).toEqual(expected);
    expect(owner.events).toContainEqual(expect.objectContaining({ type: 'unfenced-write', refused: false }));
  });
});
