import { LockService } from 'nestjs-distributed-lock';

import { eventually } from '../../support/eventually.js';
import { describeWithServers } from '../../support/servers/index.js';
import { sessionLocks } from '../../support/stores.js';

for (const { title, kind, start, dataSource, store, countLocks } of sessionLocks) {
  describeWithServers([kind], `Reports of a process with ${title}`, () => {
    it('that fail do not end the connection which has the locks', async () => {
      const server = await start();
      const admin = await dataSource(server.port).initialize();
      await admin.query('DROP TABLE lock_process');
      const lockStore = store(dataSource(server.port));
      const locks = new LockService({ stores: { default: lockStore } });
      try {
        const { board } = lockStore;
        if (!board) throw new Error('this store should have a board');
        const post = jest.spyOn(board, 'post');
        const lease = await locks.acquire('k', { ttlMs: 60_000 });
        await eventually(() => expect(post).toHaveBeenCalled());
        await expect(post.mock.results[0]?.value).rejects.toThrow(/lock_process/);
        await locks.show('k');
        const [row] = await admin.query<{ n: unknown }[]>(countLocks);
        expect(Number(row?.n)).toBe(1);
        expect(lease.state.kind).toBe('acquired');
      } finally {
        await locks.close(0);
        await admin.destroy();
        await server.stop();
      }
    });
  });
}
