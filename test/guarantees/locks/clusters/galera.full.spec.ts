// The README's `book()` on a real Galera. Its second node lags for as long as a test holds the global read lock there.

import type { DataSource } from 'typeorm';

import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import {
  describeWithServers,
  type GaleraCluster,
  startGalera,
  startProxy,
} from '../../../support/servers/index.js';
import { databaseAt } from '../../../support/store-places.js';
import {
  adapterWarnings,
  boot,
  bootWarnings,
  doctor,
  Loan,
  migrate,
  OLD_READ,
  openLoan,
  totalsOf,
} from './loans.js';

const ONE_NODE = expect.stringMatching(/has wsrep_provider = .* to one node of Galera/);
const SYNC_WAIT = expect.stringMatching(/has wsrep_sync_wait = 0\..* Set wsrep_sync_wait = 1\.$/);

describeWithServers(['galera'], 'On Galera with a lagging node', () => {
  const opened = new Opened();
  let cluster: GaleraCluster;
  let first: DataSource;
  let second: DataSource;
  let loans = 0;

  beforeAll(async () => {
    cluster = await startGalera();
    first = await migrate(cluster.nodes[0].url);
    await first.query('SET SESSION wsrep_sync_wait = 1');
    second = await databaseAt(cluster.nodes[1].url, { poolSize: 1 }).initialize();
    await catchUp();
  });
  afterEach(async () => {
    await catchUp();
    await setSyncWait(0);
  });
  afterAll(async () => {
    await Promise.all([first.destroy(), second.destroy()]);
    await cluster.stop();
  });

  /** Only sessions that begin afterwards get it. */
  async function setSyncWait(value: number): Promise<void> {
    for (const node of [first, second]) await node.query(`SET GLOBAL wsrep_sync_wait = ${value}`);
  }

  async function catchUp(): Promise<void> {
    await second.query('UNLOCK TABLES');
    await second.query('SET STATEMENT wsrep_sync_wait = 1 FOR SELECT COUNT(*) FROM loan');
  }

  /** The second node has this loan, and none of its later versions. */
  async function laggingLoan(): Promise<string> {
    const id = `loan-${++loans}`;
    await openLoan(first, id);
    await catchUp();
    await second.query('FLUSH TABLES WITH READ LOCK');
    return id;
  }

  /**
   * A replica behind a proxy that has changed its node, and has left the connections open. The application's connection
   * is on the second node, and those of the library are on the first.
   */
  async function bootOnBothNodes() {
    const [one, two] = cluster.nodes;
    const proxy = opened.server(await startProxy(one.port));
    const url = `mysql://root@127.0.0.1:${proxy.port}/app`;
    const app = await boot(opened, url, { store: one.url, dataSource: { poolSize: 1 } });
    const runner = app.dataSource.createQueryRunner();
    ((await runner.connect()) as { destroy(): void }).destroy();
    await runner.release();
    proxy.redirectTo(two.port);
    await app.dataSource.query('SELECT 1');
    proxy.redirectTo(one.port);
    return app;
  }

  /** Books 1 on the first node. Then it books 10 on the second, which catches up only after the loan was read there. */
  async function bookAfterOldRead() {
    const [fresh, lagging] = [await boot(opened, cluster.nodes[0].url), await bootOnBothNodes()];
    const id = await laggingLoan();
    await fresh.book(id, 'first', 1);
    lagging.dataSource.subscribers.push({ listenTo: () => Loan, afterLoad: catchUp });
    const book = () => lagging.book(id, 'second', 10);
    return { id, book };
  }

  it('rejects a payment after an old read, and its retry books once', async () => {
    const { id, book } = await bookAfterOldRead();
    await expect(book()).rejects.toMatchObject(OLD_READ);
    expect(await totalsOf(first, id)).toEqual({ paid: 1, booked: 1 });
    await book();
    await book();
    expect(await totalsOf(first, id)).toEqual({ paid: 11, booked: 11 });
  });

  it('lets the read wait for the lagging node with wsrep_sync_wait = 1', async () => {
    await setSyncWait(1);
    const { id, book } = await bookAfterOldRead();
    const sql = "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'SELECT `Instalment`%'";
    const isWaiting = async () => (await second.query<unknown[]>(sql)).length > 0;
    await Promise.all([book(), until('the read waits', isWaiting).then(catchUp)]);
    expect(await totalsOf(first, id)).toEqual({ paid: 11, booked: 11 });
  });

  it('fails no call on one node with wsrep_sync_wait = 1', async () => {
    await setSyncWait(1);
    const { url } = cluster.nodes[0];
    const apps = [await boot(opened, url), await boot(opened, url)];
    const id = await laggingLoan();
    const book = (app: (typeof apps)[number], replica: number) =>
      Array.from({ length: 5 }, (_, payment) => app.book(id, `${replica}-${payment}`, 1));
    await Promise.all(apps.flatMap(book));
    expect(await totalsOf(first, id)).toEqual({ paid: 10, booked: 10 });
  });

  it.each([
    [0, [ONE_NODE, SYNC_WAIT]],
    [1, [ONE_NODE]],
  ])(
    'warns of several writers, and of old reads unless they wait: wsrep_sync_wait = %i',
    async (value, texts) => {
      await setSyncWait(value);
      const { url } = cluster.nodes[0];
      expect(await bootWarnings(opened, url)).toEqual(texts);
      expect(await adapterWarnings(opened, url)).toEqual(texts);
      expect(await doctor(url)).toEqual({ code: 0, notes: texts });
    },
  );

  // The last test, because the writes of its boot are not replicated.
  it('warns even while wsrep_on is off', async () => {
    await first.query('SET GLOBAL wsrep_on = OFF');
    try {
      expect(await bootWarnings(opened, cluster.nodes[0].url)).toEqual([ONE_NODE, SYNC_WAIT]);
    } finally {
      await first.query('SET GLOBAL wsrep_on = ON');
    }
  });
});
