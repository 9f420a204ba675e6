export { drizzleAdapter, type DrizzleTransaction } from './drizzle.js';
export { kyselyAdapter } from './kysely.js';
export { mysql2Adapter } from './mysql2.js';
export { pgAdapter } from './pg.js';
export { prismaAdapter } from './prisma.js';
