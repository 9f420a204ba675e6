import { drizzle, kysely, prisma } from '../../orm/libraries.js';
import { describeRejectedCommits } from './rejected-commits.js';

for (const [name, library] of Object.entries({ Kysely: kysely, Drizzle: drizzle, Prisma: prisma }))
  describeRejectedCommits(name, library);
