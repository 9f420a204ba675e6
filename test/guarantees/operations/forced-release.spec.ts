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
