// Written against 1.6, and only compiled: see programs.full.spec.ts. Do not adapt it to a later release.
// That release lets an application declare a DataSource that only reads.
import { Module } from '@nestjs/common';
import { DistributedLockModule } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';

@Module({
  imports: [
    DistributedLockModule.forRoot({ store: 'memory:', namespace: 'shop', strict: '1.0' }),
    DistributedLockTypeOrmModule.forRoot(),
    DistributedLockTypeOrmModule.forRoot({ dataSource: 'reports', readOnly: true }),
    DistributedLockTypeOrmModule.forRootAsync({
      dataSource: 'archive',
      useFactory: () => ({ readOnly: true }),
    }),
  ],
})
export class AppModule {}
