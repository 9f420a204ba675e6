// The fixture of the specs in this folder: each test gets a new invoice, whose lock `owner` holds.
import type { Lease } from 'nestjs-distributed-lock';

import type { TestDatabase } from '../../../support/databases.js';
import { empty, Owners, seed, type Owner } from '../../../support/owners.js';

export interface HeldInvoice {
  readonly owners: Owners;
  readonly owner: Owner;
  readonly successor: Owner;
  readonly id: string;
  readonly lease: Lease;
}

interface Options {
  readonly entities?: Parameters<typeof Owners.on>[1];
  /** Further invoices, whose locks are free. `'b'` adds the id `${id}-b`. */
  readonly siblings?: readonly string[];
}

/** Passes the invoice to `receive` before each test. Returns the statements that `owner` has sent in the running test. */
export function useHeldInvoice(
  start: () => Promise<TestDatabase>,
  { entities, siblings = [] }: Options,
  receive: (held: HeldInvoice) => void,
): string[] {
  const statements: string[] = [];
  let owners: Owners, owner: Owner, successor: Owner, lease: Lease;
  let lastId = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start(), entities);
    owner = await owners.add();
    successor = await owners.add();
    owner.dataSource.subscribers.push({ beforeQuery: ({ query }) => void statements.push(query) });
  });
  beforeEach(async () => {
    const id = `${++lastId}`;
    await empty(owner);
    await seed(owner, id, ...siblings.map((suffix) => `${id}-${suffix}`));
    lease = await owners.hold(owner, `invoice:${id}`);
    statements.length = 0;
    receive({ owners, owner, successor, id, lease });
  });
  afterEach(() => lease.release());
  afterAll(() => owners.stop());
  return statements;
}
