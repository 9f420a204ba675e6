import { openBank } from '../stores/mongodb/bank.js';
import { describeOnDatabases } from '../support/databases.js';
import { Opened } from '../support/opened.js';
import { describeWithServers, startMongoReplicaSet } from '../support/servers/index.js';
import { failLater, stackOf } from '../support/stack-traces.js';
import { Bank } from './bank.js';
import { driver, LIBRARIES } from './libraries.js';

const WHOLE_TRACE = /failLater.*outermostCaller/s;

for (const [name, library] of Object.entries({ pg: driver, ...LIBRARIES }))
  describeOnDatabases(['postgres'], `a stack trace with ${name}`, () => {
    const bank = new Bank('postgres', library);

    it('names the caller of a fenced transaction', async () => {
      const { locks, db, idempotency, client } = await bank.replica();
      const stackIn = (work: (tx: unknown) => PromiseLike<unknown>) =>
        stackOf(() => locks.withLock('account:1', () => db.transaction(work)));
      expect(await stackIn(failLater)).toMatch(WHOLE_TRACE);
      expect(await stackIn(() => db.transaction(failLater))).toMatch(WHOLE_TRACE);
      expect(await stackOf(() => idempotency.runOnce('k', { transactional: true }, failLater))).toMatch(
        WHOLE_TRACE,
      );

      // Some libraries lose the callers of a failed statement by themselves.
      const badStatement = async (tx: unknown) => await client.execute(tx, 'SELECT missing');
      const hasCaller = (await stackOf(() => badStatement(client.main))).includes('outermostCaller');
      expect(await stackIn(badStatement)).toContain(hasCaller ? 'outermostCaller' : 'missing');
    });
  });

describeWithServers(['mongodb'], 'a stack trace with MongoDB', () => {
  const opened = new Opened();

  it('names the caller of a fenced transaction', async () => {
    const set = await startMongoReplicaSet();
    opened.atEnd(() => set.stop());
    for (const layer of ['the driver', 'Mongoose'] as const) {
      const bank = await openBank(set.url, layer);
      const stack = await stackOf(() => bank.transact('1', failLater));
      await bank.close();
      expect(stack).toMatch(WHOLE_TRACE);
    }
  });
});
