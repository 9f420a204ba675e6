export { drizzleAdapter, type DrizzleTransaction } from './drizzle.js';
export { knexAdapter } from './knex.js';
export { kyselyAdapter } from './kysely.js';
export { mikroOrmAdapter } from './mikro-orm.js';
export { mysql2Adapter } from './mysql2.js';
export { pgAdapter } from './pg.js';
export { prismaAdapter } from './prisma.js';
export { sequelizeAdapter } from './sequelize.js';
