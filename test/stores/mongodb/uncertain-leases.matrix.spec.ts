// While the lock store does not respond to renewals, the fence alone decides about a transaction.
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { Opened } from '../../support/opened.js';
import { elsewhere } from '../../support/owners.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../support/servers/index.js';
import { LAYERS, openBank } from './bank.js';

describeWithServers(['mongodb'], 'Under an uncertain lease, a fenced transaction', () => {
  const opened = new Opened();
  let set: MongoReplicaSet;
  let accounts = 0;

  beforeAll(async () => void (set = await startMongoReplicaSet()));
  afterAll(() => set.stop());

  describe.each(LAYERS)('of %s', (layer) => {
    it.each([
      ['commits', false, 'committed', 2],
      ['is rejected after a newer owner', true, 'FENCED_OUT', 100],
    ])('%s', async (_, isTakenOver, outcome, total) => {
      const clock = new ManualClock();
      const [bank, successor] = [await openBank(set.url, layer, clock), await openBank(set.url, layer)];
      opened.atEnd(() => Promise.all([bank.close(), successor.close()]));
      const id = await bank.create(String((accounts += 1)));
      const lease = await bank.locks.acquire(`account:${id}`);
      jest.spyOn(bank.store, 'renew').mockRejectedValue(new Error('no response'));
      const told = await lease
        .run(async () => {
          await clock.advance(81_000);
          expect(lease.state.kind).toBe('uncertain');
          if (isTakenOver) await elsewhere(() => bank.expire(id).then(() => successor.deposit(id, 100)));
          await bank.db.transaction((session) => bank.add(id, 2, session));
        })
        .then(
          () => 'committed',
          ({ code }) => code,
        );
      await lease.release();
      expect([told, await bank.balanceOf(id)]).toEqual([outcome, total]);
    });
  });
});
