// The root module: configuration, database, locks, and the features.
import { Module } from '@nestjs/common';
import { ConfigModule, type ConfigType } from '@nestjs/config';
import { ScheduleModule } from '@nestjs/schedule';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DistributedLockModule } from 'nestjs-distributed-lock';

import { BankModule } from './bank/bank.module.js';
import { BillingModule } from './billing/billing.module.js';
import { CheckoutModule } from './checkout/checkout.module.js';
import { appConfig } from './config/app.config.js';
import { databaseConfig } from './config/database.config.js';
import { locksConfig } from './config/locks.config.js';
import { OperationsModule } from './operations/operations.module.js';
import { SampleDataModule } from './sample-data/sample-data.module.js';

@Module({
  imports: [
    ConfigModule.forRoot({ isGlobal: true, ignoreEnvFile: true, load: [appConfig] }),
    TypeOrmModule.forRootAsync(databaseConfig.asProvider()),
    DistributedLockModule.forRootAsync(locksConfig.asProvider()), // it also guards the entities with @FencedBy
    ScheduleModule.forRootAsync({
      inject: [appConfig.KEY],
      useFactory: ({ runJobs }: ConfigType<typeof appConfig>) => ({ cronJobs: runJobs }),
    }),
    BillingModule,
    CheckoutModule,
    BankModule,
    OperationsModule,
    SampleDataModule,
  ],
})
export class AppModule {}
