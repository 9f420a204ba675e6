/* Prisma clients with the kinds of extensions that change when an operation reaches the database. */
import { prismaAdapter } from 'nestjs-distributed-lock/orm';

import { seededRandom } from '../../support/seed.js';
import type { Bank } from '../bank.js';
import { prisma } from '../libraries.js';
import type { PrismaClient } from '../prisma-client.js';
import { pause } from './play.js';

export type Extend = (client: PrismaClient) => PrismaClient;

interface Operation {
  readonly operation: string;
  readonly args: PrismaClient;
  readonly query: (args: unknown) => Promise<unknown>;
}

export const around =
  ($allOperations: (operation: Operation) => Promise<unknown>): Extend =>
  (client) =>
    client.$extends({ query: { $allOperations } });

/** A batch may have to wait for these, and then lets other statements pass. */
export const WAITING_EXTENSIONS: Record<string, Extend> = {
  'an extension that pauses before and after each query': (client) => {
    const random = seededRandom('pauses of an extension');
    return around(async ({ args, query }) => {
      await pause(random() * 10 - 3);
      const result = await query(args);
      await pause(random() * 10 - 3);
      return result;
    })(client);
  },
  'an extension that runs one query at a time': (client) => {
    let last: Promise<unknown> = Promise.resolve();
    return around(({ args, query }) => (last = Promise.allSettled([last]).then(() => query(args))))(client);
  },
};

export const EXTENSIONS: Record<string, Extend> = {
  'no extension': (client) => client,
  'a query extension': around(({ args, query }) => query(args)),
  ...WAITING_EXTENSIONS,
};

/** A replica whose `FencedDatabase` has the extended client. */
export async function replicaWith(bank: Bank, extend: Extend, poolSize = 2) {
  const client = await prisma(bank.url, bank.kind, poolSize);
  bank.afterTest(() => client.close());
  const main = extend(client.main);
  return { ...(await bank.replica({ adapter: prismaAdapter(main) })), main };
}
