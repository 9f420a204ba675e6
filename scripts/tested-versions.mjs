// Reads which versions of other packages the specs run on: those of the lock files, and those of the list of other versions.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { REPOSITORY } from './clone.mjs';

/** The folders whose manifests have the packages that the specs import. */
export const MANIFEST_FOLDERS = ['.', 'test/packages/tests', 'test/packages/matrix'];
export const OTHER_VERSIONS_FILE = 'test/packages/other-versions.json';

/** The packages that the library calls or hooks into. The manual lists their versions, and `npm run test:newest` raises them. */
export const INTEGRATED_PACKAGES = {
  Nest: [
    '@nestjs/core',
    '@nestjs/platform-express',
    '@nestjs/platform-fastify',
    '@nestjs/microservices',
    '@nestjs/websockets',
    '@nestjs/graphql',
    '@nestjs/schedule',
    '@nestjs/swagger',
    '@nestjs/terminus',
    '@nestjs/typeorm',
  ],
  ORMs: [
    'typeorm',
    '@prisma/client',
    '@prisma/orm-postgres',
    'drizzle-orm',
    'kysely',
    'kysely-postgres-js',
    'knex',
    '@mikro-orm/core',
    'sequelize',
    'mongoose',
    '@nestjs-cls/transactional',
    'typeorm-transactional',
  ],
  Drivers: [
    'pg',
    'postgres',
    'mysql2',
    'mysql',
    'mariadb',
    'better-sqlite3',
    'libsql',
    'mongodb',
    'ioredis',
    'iovalkey',
    'redis',
  ],
  Queues: [
    'bullmq',
    '@nestjs/bullmq',
    'bull',
    '@nestjs/bull',
    '@golevelup/nestjs-rabbitmq',
    'amqplib',
    'kafkajs',
  ],
};

/**
 * Sets of packages that are installed together, by name. The `newer` releases cannot be locked:
 *
 * - `better-sqlite3`: libsql stands in for it in the other specs.
 * - `mongodb`: TypeORM and Mongoose accept only version 7 of the driver.
 * - `nestjs-cls`: its TypeORM adapter accepts only version 3 of `@nestjs-cls/transactional`.
 * - `prisma`: version 8 consists of other packages than `@prisma/client` 7.
 *
 * @typedef {Record<'older' | 'newer', Record<string, Record<string, string>>>} OtherVersions
 */

/** @returns {OtherVersions} */
export function otherVersions(clone = REPOSITORY) {
  return /** @type {OtherVersions} */ (readJson(join(clone, OTHER_VERSIONS_FILE)));
}

/**
 * @param {string} name
 * @returns {string[]} in ascending order
 * @throws if no spec can load the package
 */
export function testedVersions(name, clone = REPOSITORY) {
  const { older, newer } = otherVersions(clone);
  const listed = [...Object.values(older), ...Object.values(newer)].flatMap((set) => set[name] ?? []);
  const versions = new Set([
    ...MANIFEST_FOLDERS.flatMap((folder) => lockedVersions(join(clone, folder), name)),
    ...listed,
  ]);
  if (versions.size === 0)
    throw new Error(`No manifest names ${name}, and ${OTHER_VERSIONS_FILE} does not either.`);
  return [...versions].sort((a, b) => a.localeCompare(b, 'en', { numeric: true }));
}

/**
 * The versions that the manifest itself asks for, also under an alias such as `typeorm-0.3`.
 *
 * @param {string} folder
 * @param {string} name
 * @returns {string[]}
 */
function lockedVersions(folder, name) {
  /** @typedef {{ name?: string, version: string, devDependencies?: object }} Locked */
  const lockFile = join(folder, 'package-lock.json');
  const { packages } = /** @type {{ packages: Record<string, Locked> }} */ (readJson(lockFile));
  return Object.keys(packages['']?.devDependencies ?? {}).flatMap((alias) => {
    const locked = packages[`node_modules/${alias}`];
    return locked && (locked.name ?? alias) === name ? [locked.version] : [];
  });
}

/** @param {string} file @returns {unknown} */
export function readJson(file) {
  return JSON.parse(readFileSync(file, 'utf8'));
}
