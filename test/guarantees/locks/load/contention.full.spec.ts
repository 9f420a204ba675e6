import { LockService } from 'nestjs-distributed-lock';
import { typeormStore } from 'nestjs-distributed-lock/typeorm';

import { startProxy, type TcpProxy } from '../../../support/servers/index.js';
import { describeOnEachDialect } from '../../../support/databases.js';
import { Owners } from '../../../support/owners.js';

const CROWD = 1_000;

describeOnEachDialect('A thousand locks at once', (start, dialect) => {
  if (dialect === 'sqlite') return; // a file has no network latency

  let owners: Owners;
  let proxy: TcpProxy;
  let url: string;
  beforeEach(async () => {
    owners = await Owners.on(await start());
    const { dataSource } = await owners.add({ plain: true });
    const address = new URL((dataSource.options as { readonly url: string }).url);
    proxy = await startProxy(Number(address.port));
    address.port = `${proxy.port}`;
    url = address.href;
  });
  afterEach(async () => {
    await owners.stop();
    await proxy.stop();
  });

  /** What went wrong for a thousand callers, each with a key of its own. */
  async function failures(locks: LockService): Promise<unknown[]> {
    // The first lock opens connections and tests the guards, which is not what is measured here.
    await locks.withLock('invoice:warm-up', { ttlMs: 60_000 }, () => undefined);
    proxy.delayReplies(5);
    const call = (_: unknown, i: number): Promise<unknown> =>
      locks.withLock(`invoice:${i}`, () => 'entered').catch((error: Error) => error.cause ?? error);
    const outcomes = await Promise.all(Array.from({ length: CROWD }, call));
    return outcomes.filter((outcome) => outcome !== 'entered');
  }

  it('all get their fence, with the database 5 ms away', async () => {
    const { locks, events } = await owners.add({}, { url });
    expect(await failures(locks)).toEqual([]);
    expect(events.filter(({ type }) => type === 'fence-raised')).toHaveLength(CROWD + 1);
  });

  it('all get their key from a lease table that is 5 ms away', async () => {
    const { dataSource } = await owners.add({ plain: true }, { url });
    const locks = new LockService({ stores: { default: typeormStore({ dataSource }) } });
    expect(await failures(locks)).toEqual([]);
    await locks.close(0);
  });
});
