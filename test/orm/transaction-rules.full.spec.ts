import { adapterContract } from './contract.js';
import { drizzle, kysely, prisma } from './libraries.js';
import { endedSessions, innerCalls } from './transaction-rules.js';

for (const [name, library] of Object.entries({ Kysely: kysely, Drizzle: drizzle, Prisma: prisma }))
  adapterContract(name, library, ['postgres', 'mariadb'], [innerCalls, endedSessions]);
