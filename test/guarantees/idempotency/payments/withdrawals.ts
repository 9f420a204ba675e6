/* An application with the code of docs/payments/pending.md, and a bank that the test controls. */
import type { DatabaseKind } from '../../../support/databases.js';
import { exportsOf, poll, wallClock } from './recipe-files.js';
import { afterTest, boot } from './shop.js';

export const MINUTE = 60_000;
export const DAY = 24 * 60 * MINUTE;

export let page: Awaited<ReturnType<typeof exportsOf>>;
beforeAll(async () => void (page = await exportsOf('docs/payments/pending.md')));

export async function start(kind: DatabaseKind = 'sqlite') {
  const { Bank, PendingPayments, PendingPaymentsModule, Task, Wallet, Withdrawal, Withdrawals } = page;
  const { skip, restore } = wallClock();
  afterTest(restore);
  const transfers = new Map<string, string>();
  const bank = {
    send: jest.fn(async (id: string) => (transfers.set(id, 'PENDING'), { status: 'PENDING' })),
    find: jest.fn(async (id: string) => (transfers.has(id) ? { status: transfers.get(id) } : null)),
  };
  const { app, db, ...booted } = await boot({
    kind,
    entities: [Task, Wallet, Withdrawal],
    seed: ({ manager }) =>
      manager.insert(
        Wallet,
        [...'wxyz'].map((id) => ({ id, cents: 1_000 })),
      ),
    lockOptions: { defaults: { waitMs: 60_000 } },
    imports: [PendingPaymentsModule],
    providers: [Withdrawals, { provide: Bank, useValue: bank }],
  });
  const flow = app.get(Withdrawals);
  return {
    ...booted,
    app,
    bank,
    transfers,
    flow,
    db,
    tick: () => app.get(PendingPayments).poll(),
    /** Advances the clock by `ms`, and runs the poller, which settles the pending payments that are due. */
    after: (ms: number) => (skip(ms), poll(flow)),
    skip,
    withdraw: (requestId = 'a', cents = 300, subjectId = 'w') => flow.start({ subjectId, requestId, cents }),
    cents: async () =>
      (await db.manager.findOneByOrFail<{ id: string; cents: number }>(Wallet, { id: 'w' })).cents,
    problems: async () => (await flow.problems()).map(({ problem }: { problem: string }) => problem),
  };
}
