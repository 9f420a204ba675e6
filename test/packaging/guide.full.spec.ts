import { mkdtempSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { describeWithServers, startPostgres, type PostgresServer } from '../support/servers/index.js';
import { GuideProject } from './guide-project.js';
import { GIT_URL, packLibrary, type PackedLibrary } from './packed-library.js';

/** Installing or building takes seconds, but can take minutes on a busy machine. */
jest.setTimeout(600_000);

const WARNING = /WARN|ERROR/;
const CHARGE = /^Charge /;
const REPORT = /^Report of /;

let library: PackedLibrary;
beforeAll(() => void (library = packLibrary()));
afterAll(() => library.remove());

describeWithServers(['postgres'], 'the guide, in a project from the newest `nest new`', () => {
  describe('from the tarball', () => testGuide(() => library.tarball));
  describe('from a git URL', () => testGuide(() => GIT_URL));
});

function testGuide(source: () => string): void {
  let postgres: PostgresServer;
  let project: GuideProject;

  beforeAll(async () => {
    postgres = await startPostgres();
    const folder = mkdtempSync(join(library.folder, 'guide-'));
    project = new GuideProject('docs/start/guide.md', folder, source(), {
      DATABASE_URL: postgres.url,
      LOCK_NAMESPACE: 'shop-dev',
      LOCK_STORE: postgres.url,
    });
  });
  afterEach(() => project.killReplicas());
  afterAll(() => postgres.stop());

  // This test must run first, because the guide's commands order product 1 and expect its initial stock.
  it('replays an order to its user, and sends each report once, on two replicas', async () => {
    const one = await project.startReplica();
    const two = await project.startReplica();
    const curl = (line: string) =>
      project.shell([
        line.replace(/localhost:300([01])/, (_, i) => `127.0.0.1:${(i === '0' ? one : two).port}`),
      ]);
    const [, ...orders] = project.commands(/^curl /).map(curl);
    expect(orders).toEqual(['{"left":4}', '{"left":4}', '{"left":3}']);

    const reports = () => [...one.lines(REPORT), ...two.lines(REPORT)];
    const beforeBothWereUp = reports().length;
    while (reports().length < beforeBothWereUp + 3) await sleep(200);
    await Promise.all([one.stop(), two.stop()]);
    expect(reports()).toEqual([...new Set(reports())]);
    expect([...one.lines(WARNING), ...two.lines(WARNING)]).toEqual([]);
  });

  it('passes its two tests, and that of the template', () => {
    expect(project.shell(['NO_COLOR=1 npm test'])).toMatch(/Tests\s+3 passed/);
  });
}

describeWithServers(['postgres'], 'the payment guide, in a project from the newest `nest new`', () => {
  let postgres: PostgresServer;
  let project: GuideProject;
  const startReplica = (environment = {}) => project.startReplica({ NODE_ENV: 'production', ...environment });

  beforeAll(async () => {
    postgres = await startPostgres();
    project = new GuideProject('docs/payments/guide.md', library.folder, library.tarball, {
      DATABASE_URL: postgres.url,
      LOCK_NAMESPACE: 'billing-dev',
    });
    project.shell(project.commands(/migration:run/));
  });
  afterEach(() => project.killReplicas());
  afterAll(() => postgres.stop());

  it('passes its unit tests', () => {
    expect(project.shell(['NO_COLOR=1 npm test -- billing.service'])).toMatch(/Tests\s+2 passed/);
  });

  it('passes the audit', () => {
    expect(project.shell(project.commands(/ audit /))).toContain('BillingService.pay');
  });

  it('passes the doctor', () => {
    expect(() => project.shell(project.commands(/ doctor /))).not.toThrow();
  });

  it('declines a card, and then charges another once, on two replicas', async () => {
    const [one, two] = await Promise.all([startReplica(), startReplica()]);
    const { id } = (await one.request('/invoices', { amount: '1900' })).body;
    const pay = `/invoices/${String(id)}/pay`;
    expect((await one.request(pay, { requestId: 'a', card: 'tok_declined' })).status).toBe(402);

    const [first, second] = await Promise.all(
      [one, two].map((each) => each.request(pay, { requestId: 'b', card: 'tok_visa' })),
    );
    expect(first).toEqual({ status: 201, body: { invoice: id, chargeId: expect.stringMatching(/^ch_/) } });
    expect(second).toEqual(first);
    const invoice = await two.request(`/invoices/${String(id)}`);
    expect(invoice.body).toMatchObject({ status: 'PAID', chargeId: first?.body['chargeId'] });
    expect((await one.request(pay, { requestId: 'd', card: 'tok_visa' })).status).toBe(409);
    await Promise.all([one.stop(), two.stop()]);
    expect([...one.lines(WARNING), ...two.lines(WARNING)]).toEqual([]);
    expect([...one.lines(CHARGE), ...two.lines(CHARGE)]).toHaveLength(1);
  });

  it('books a charge after a crash, without a retry', async () => {
    const crashing = await startReplica({ CRASH: '1' });
    const { id } = (await crashing.request('/invoices', { amount: '500' })).body;
    const invoice = `/invoices/${String(id)}`;
    await expect(crashing.request(`${invoice}/pay`, { requestId: 'c', card: 'tok_visa' })).rejects.toThrow(
      'fetch failed',
    );
    expect(await crashing.ended).toEqual([null, 'SIGKILL']);

    const next = await startReplica();
    const status = async () => (await next.request(invoice)).body['status'];
    for (let i = 0; i < 120 && (await status()) === 'PAYING'; i++) await sleep(1_000);
    expect(await status()).toBe('PAID');
    await next.stop();
    expect(crashing.lines(CHARGE)).toHaveLength(1);
    expect(next.lines(CHARGE)).toEqual(crashing.lines(CHARGE)); // the same key, and so the same charge
  });
});
