import { driver, drizzle, kysely, prisma } from '../../orm/libraries.js';
import { describeWithAdapter } from './adapter-books.js';

describeWithAdapter('the driver', driver, ['mysql']);
for (const [name, library] of Object.entries({ Kysely: kysely, Drizzle: drizzle, Prisma: prisma }))
  describeWithAdapter(name, library, ['postgres', 'mariadb']);
