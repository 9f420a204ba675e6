import { Account } from '../guarantees/fences/account.js';
import { describeOnDatabases } from '../support/databases.js';
import { Owners } from '../support/owners.js';
import { driver } from './libraries.js';
import { adapterUnderSaturation, frozenTime, POOL_SIZE, raisesUnderSaturation } from './saturated-pool.js';

adapterUnderSaturation('the driver', driver);

describeOnDatabases(['postgres', 'mariadb'], 'a fence raise with TypeORM', (start, _dialect, kind) => {
  const { clock, store } = frozenTime();
  let owners: Owners;
  beforeAll(async () => void (owners = await Owners.on(await start(), [Account], store)));
  afterAll(() => owners.stop());

  raisesUnderSaturation(kind, async () => {
    const { locks, dataSource } = await owners.add({ clock }, { poolSize: POOL_SIZE });
    const admin = await owners.add({ plain: true }, { poolSize: 1 });
    return {
      locks,
      transaction: (work) => dataSource.transaction(work),
      query: (sql) => admin.dataSource.query(sql),
    };
  });
});
