/* Runs the code of docs/payments/bank.md with a bank that executes every transfer that it receives. */
import { exportsOf, poll, wallClock } from './recipe-files.js';
import { afterTest, boot } from './shop.js';

const MINUTE = 60_000;

let recipe: Awaited<ReturnType<typeof exportsOf>>;
beforeAll(async () => {
  recipe = {
    ...(await exportsOf('docs/payments/bank.md')),
    ...(await exportsOf('docs/payments/pending.md')),
  };
});

async function start() {
  const { Bank, BankApi, SepaBank, Wallet, Withdrawal, Withdrawals } = recipe;
  const clock = wallClock();
  afterTest(clock.restore);
  const api = {
    transfers: [] as { id: string; status: string }[],
    timesOut: false,
    isBehind: false,
    async create(id: string) {
      this.transfers.push({ id, status: 'accepted' });
      if (this.timesOut) throw new Error('timeout');
      return this.transfers.at(-1);
    },
    async search(id: string) {
      return this.transfers.filter((each) => each.id === id && !this.isBehind);
    },
  };
  const { app, db } = await boot({
    entities: [Wallet, Withdrawal],
    seed: ({ manager }) => manager.insert(Wallet, { id: 'w', cents: 1_000 }),
    providers: [Withdrawals, { provide: Bank, useClass: SepaBank }, { provide: BankApi, useValue: api }],
  });
  const flow = app.get(Withdrawals);
  return {
    api,
    flow,
    withdraw: () => flow.start({ subjectId: 'w', requestId: 'form', cents: 300 }),
    after: (ms: number) => (clock.skip(ms), poll(flow)),
    cents: async () =>
      (await db.manager.findOneByOrFail<{ id: string; cents: number }>(Wallet, { id: 'w' })).cents,
  };
}

it('sends a transfer once despite a timeout, a retry and a lagging search, with a reference that a bank accepts', async () => {
  const { api, withdraw, after, cents } = await start();
  Object.assign(api, { timesOut: true, isBehind: true });
  await withdraw();
  await after(9 * MINUTE);
  await withdraw();
  api.isBehind = false;
  api.transfers[0]!.status = 'executed';
  await after(9 * MINUTE);
  expect(api.transfers).toMatchObject([{ id: expect.stringMatching(/^[a-z\d]{1,35}$/) }]);
  expect([(await withdraw()).status, await cents()]).toEqual(['SUCCEEDED', 700]);
});

it('lists a returned transfer, and credits it with reverse()', async () => {
  const { api, flow, withdraw, after, cents } = await start();
  const { id } = await withdraw();
  for (const status of ['executed', 'returned']) {
    api.transfers[0]!.status = status;
    await after(5 * MINUTE);
  }
  expect(await flow.problems()).toMatchObject([{ id, problem: 'conflict' }]);
  await flow.resolve(id, 'FAILED');
  expect(await cents()).toBe(1_000);
});

it.each([
  ['SUCCEEDED', 700],
  ['FAILED', 1_000],
])(
  'keeps a transfer reserved at a bank without look-up, until it is resolved as %s',
  async (decision, left) => {
    const { api, flow, withdraw, after, cents } = await start();
    Object.assign(flow, { find: async () => ({ status: 'PENDING' }), watchMs: 0 });
    api.timesOut = true;
    const { id } = await withdraw();
    await after(120 * MINUTE);
    expect([await cents(), (await flow.problems()).length]).toEqual([700, 1]);
    await flow.resolve(id, decision);
    await flow.resolve(id, decision);
    await after(120 * MINUTE);
    expect([await cents(), await flow.problems(), (await flow.read(id)).checkAtMs]).toEqual([left, [], null]);
  },
);
