// The options of `TypeOrmModule`, from the environment.
import { registerAs } from '@nestjs/config';
import type { TypeOrmModuleOptions } from '@nestjs/typeorm';

import { connectionTo } from '../database/connection.js';
import { SCHEMA } from '../database/schema.js';
import { envFlag, envRequiredInProduction } from './environment.js';

export function databaseUrl(): string {
  return envRequiredInProduction('DATABASE_URL') ?? 'sqlite:billing.db';
}

export const databaseConfig = registerAs('database', (): TypeOrmModuleOptions => ({
  ...connectionTo(databaseUrl()),
  ...SCHEMA,
  migrationsRun: envFlag('RUN_MIGRATIONS', true),
}));
