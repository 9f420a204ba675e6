// A fixture: two owners on one database, and a new invoice for each test.
import type { TestDatabase } from './databases.js';
import { empty, Owners, seed, type Owner, type OwnerOptions } from './owners.js';

export interface TwoOwners {
  readonly owners: Owners;
  readonly first: Owner;
  readonly second: Owner;
  /** The only invoice in the database. Its lock is free. */
  readonly id: string;
}

/**
 * Sets up two owners on one database, and a new invoice before each test. Passes this fixture to `receive` once the
 * owners have connected, and again before each test.
 */
export function useTwoOwners(
  start: () => Promise<TestDatabase>,
  receive: (fixture: TwoOwners) => void,
  options?: OwnerOptions,
): void {
  let owners: Owners, first: Owner, second: Owner;
  let lastId = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    first = await owners.add(options);
    second = await owners.add(options);
    receive({ owners, first, second, id: '' });
  });
  beforeEach(async () => {
    const id = `${++lastId}`;
    await empty(first);
    await seed(first, id);
    receive({ owners, first, second, id });
  });
  afterAll(() => owners.stop());
}
