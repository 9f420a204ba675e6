import type { Lease } from 'nestjs-distributed-lock';

import { describeOnEachDatabase } from '../../support/databases.js';
import { Invoice } from '../../support/invoices.js';
import { elsewhere, Owners, seed, type Owner } from '../../support/owners.js';

describeOnEachDatabase('A lock that was taken from its holder', (start) => {
  let owners: Owners;
  let hanging: Owner;
  let helper: Owner;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    [hanging, helper] = [await owners.add(), await owners.add()];
    await seed(hanging, '1', '2');
  });
  afterAll(() => owners.stop());

  const write = (owner: Owner, id: string, status: string) =>
    owner.repository(Invoice).update({ id }, { status });
  const status = async (id: string) => (await helper.repository(Invoice).findOneByOrFail({ id })).status;

  it('has all its writes rejected, even before a successor exists, while those of its successor pass', async () => {
    const lease = await owners.hold(hanging, 'invoice:1');
    await lease.run(() => write(hanging, '1', 'BEFORE'));
    const token = (await helper.locks.show('invoice:1')).holder?.token ?? 0;
    expect(await helper.locks.forceRelease('invoice:1', { token, reason: 'it hangs' })).toMatchObject({
      released: true,
    });
    // The holder has not been notified, so it still believes that its lease is valid.
    expect(lease.state.kind).toBe('acquired');
    await expect(lease.run(() => write(hanging, '1', 'LATE'))).rejects.toMatchObject({ code: 'FENCED_OUT' });
    const next = await elsewhere(() => owners.hold(helper, 'invoice:1'));
    await next.run(() => write(helper, '1', 'NEXT'));
    await expect(lease.run(() => write(hanging, '1', 'LATE'))).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await status('1')).toBe('NEXT');
    await lease.release();
  });

  it('lets the next caller of the same process in, although the old body still hangs', async () => {
    let end = (): void => undefined;
    const begun = new Promise<void>((resolve) => {
      const body = async (): Promise<void> => {
        resolve();
        await new Promise<void>((done) => (end = done));
        await write(hanging, '2', 'LATE');
      };
      void hanging.locks.withLock('invoice:2', body).catch((error: unknown) => (failed = error));
    });
    let failed: unknown;
    await begun;
    const token = (await hanging.locks.show('invoice:2')).holder?.token ?? 0;
    await hanging.locks.forceRelease('invoice:2', { token, reason: 'it hangs' });
    await hanging.locks.withLock('invoice:2', () => write(hanging, '2', 'NEXT'));
    end();
    await hanging.locks.close();
    expect(failed).toMatchObject({ code: 'LEASE_LOST', reason: 'released-by-hand' });
    expect(await status('2')).toBe('NEXT');
  });
});

// Raising the fence ends the holder's transaction, so the holder can release its lock before the operator does.
describeOnEachDatabase('A holder that releases its lock during a forced release', (start) => {
  let owners: Owners;
  beforeAll(async () => void (owners = await Owners.on(await start())));
  afterAll(() => owners.stop());

  /** Force-releases the key. The holder releases it right after the operator has read who holds it. */
  async function race(operator: Owner, key: string, afterRelease: () => unknown = () => undefined) {
    const lease = await owners.hold(await owners.add(), key);
    const look = owners.store.look!.bind(owners.store);
    jest.spyOn(owners.store, 'look').mockImplementationOnce(async (...args) => {
      const holder = await look(...args);
      await owners.store.release({ key, ownerId: lease.ownerId, keepForMs: 0 }, 1_000);
      await afterRelease();
      return holder;
    });
    const result = await operator.locks.forceRelease(key, { token: lease.token, reason: 'it hangs' });
    return {
      result,
      token: lease.token,
      audit: operator.events.filter(({ type }) => type === 'released-by-hand'),
    };
  }

  it('counts as force-released, and the reason is recorded', async () => {
    const { result, token, audit } = await race(await owners.add(), 'invoice:1');
    expect(result).toMatchObject({ released: true, holder: { token } });
    expect(audit).toMatchObject([{ token, reason: 'it hangs' }]);
  });

  it('counts as force-released if later owners have raised the fence, and the newest keeps its lock', async () => {
    const [operator, successor] = [await owners.add(), await owners.add()];
    let next!: Lease;
    const { result, token, audit } = await race(operator, 'invoice:2', async () => {
      await (await owners.hold(successor, 'invoice:2')).release();
      next = await owners.hold(successor, 'invoice:2');
    });
    expect(result).toMatchObject({ released: true, holder: { token } });
    expect(audit).toMatchObject([{ token, reason: 'it hangs' }]);
    expect((await operator.locks.show('invoice:2')).holder).toMatchObject({ token: next.token });
  });

  it('does not count as force-released without a fence, because nothing was changed', async () => {
    const { result, audit } = await race(await owners.add({ plain: true }), 'invoice:3');
    expect([result, audit]).toEqual([{ released: false, holder: null }, []]);
  });
});
