// The fixture of the specs in this folder: three DataSources on one database.
import type { DataSource } from 'typeorm';

import type { TestDatabase } from '../../../support/databases.js';
import { connectAll, Order } from './model.js';

export interface DataSources {
  readonly database: TestDatabase;
  readonly sources: DataSource[];
  /** The first of `sources`. */
  readonly source: DataSource;
  /** The second of `sources`. */
  readonly other: DataSource;
}

/** Passes the DataSources to `receive` before the first test. */
export function useDataSources(
  start: () => Promise<TestDatabase>,
  receive: (fixture: DataSources) => void,
): void {
  let database: TestDatabase, sources: DataSource[];

  beforeAll(async () => {
    database = await start();
    sources = await connectAll(database, 3);
    const [source, other] = sources as [DataSource, DataSource];
    receive({ database, sources, source, other });
  });
  afterAll(async () => {
    for (const each of sources) await each.destroy();
    await database.stop();
  });
}

/** Creates and reads orders through `source()`. */
export function orderHelpers(source: () => DataSource) {
  let lastReference = 0;
  const orders = (of = source()) => of.getRepository(Order);
  const newReference = (): string => `order-${++lastReference}`;
  const newOrder = async (): Promise<number> => (await orders().save({ reference: newReference() })).id;
  const amountOf = async (id: number): Promise<number> => (await orders().findOneByOrFail({ id })).amount;
  return { orders, newReference, newOrder, amountOf };
}
