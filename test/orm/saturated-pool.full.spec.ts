import { drizzle, kysely, prisma } from './libraries.js';
import { adapterUnderSaturation } from './saturated-pool.js';

adapterUnderSaturation('Kysely', kysely);
adapterUnderSaturation('Drizzle', drizzle);
adapterUnderSaturation('Prisma', prisma);
