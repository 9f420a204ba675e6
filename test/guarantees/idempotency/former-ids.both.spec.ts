// Releases 0.1 and 0.2 stored some records under other ids. test/compatibility opens the records that they wrote.
import { IdempotencyService, type IdempotencyStore } from 'nestjs-distributed-lock';

import { describeOn, type RecordPlace } from '../../support/stores.js';

/** Its accent is a character of its own, which 0.1 did not normalize. */
const TENANT = 'Cafe\u0301';

describeOn(['redis', 'postgres', 'mariadb', 'sqlite'], 'the look-up of former ids', (start) => {
  let place: RecordPlace;
  const services: IdempotencyService[] = [];

  beforeEach(async () => void (place = await start()));
  afterEach(async () => {
    await Promise.all(services.splice(0).map((service) => service.close()));
    await place.stop();
  });

  function serviceOn(store: IdempotencyStore) {
    const service = new IdempotencyService({ store, tenant: () => TENANT });
    services.push(service);
    return service;
  }

  /** Boots a replica, and counts the reads of a call that had another id in 0.1. */
  async function readsAfterBoot(key: string) {
    const store = place.connect();
    const service = serviceOn(store);
    await service.open();
    const read = jest.spyOn(store, 'read');
    expect(await service.runOnce(key, {}, () => 'paid')).toBe('paid');
    return read.mock.calls.length;
  }

  it('costs a new application nothing, also after a restart', async () => {
    expect([await readsAfterBoot('pay:1'), await readsAfterBoot('pay:2')]).toEqual([0, 0]);
  });

  it('goes on in a store that had records before', async () => {
    await serviceOn(place.connect()).runOnce('pay:0', {}, () => 'paid');
    expect([await readsAfterBoot('pay:1'), await readsAfterBoot('pay:2')]).toEqual([2, 2]);
  });
});
