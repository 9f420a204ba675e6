// A `save()` that changes nothing sends no guard. It reads the fence instead, and that read can be old too.
import { toHttpException } from 'nestjs-distributed-lock';

import { describeOnDatabases } from '../../../support/databases.js';
import { Owners } from '../../../support/owners.js';
import { Account, ENTITIES } from './accounts.js';
import { Standby } from './standby.js';

describeOnDatabases(
  ['postgres', 'mariadb'],
  'An unchanged save() that reads the fence on a standby',
  (start) => {
    let owners: Owners;
    let standby: Standby;

    beforeAll(async () => {
      owners = await Owners.on(await start(), ENTITIES);
      standby = await Standby.of(owners.database);
    });
    afterEach(() => standby.catchUp());
    afterAll(() => owners.stop());

    it('is rejected as an old read, because its row may be old too, and passes once the standby has caught up', async () => {
      const { dataSource, locks } = await owners.add();
      const { manager } = dataSource;
      const id = 'refunded';
      const locked = <T>(work: () => Promise<T>) => locks.withLock(`account:${id}`, work);
      const refund = () => locked(() => standby.reading(() => manager.save(Account, { id, paid: 0 })));
      standby.serve(dataSource);
      await locked(() => manager.insert(Account, { id }));
      await standby.pause();
      await locked(() => manager.update(Account, { id }, { paid: 5 }));

      const error: unknown = await refund().catch((thrown: unknown) => thrown);

      expect(error).toMatchObject({
        code: 'FENCED_OUT',
        message: expect.stringContaining('an old read of lock_fence'),
      });
      expect(toHttpException(error)?.problem.detail).toContain('an old read');
      await standby.catchUp();
      await refund();
      expect(await manager.findOneBy(Account, { id })).toMatchObject({ paid: 0 });
    });
  },
);
