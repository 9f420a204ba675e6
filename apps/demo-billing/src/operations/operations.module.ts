// What the team on call needs: the dashboard at /locks, payments that need a person, /health and /metrics.
import { Module } from '@nestjs/common';
import { TerminusModule } from '@nestjs/terminus';
import { LockHealthIndicator } from 'nestjs-distributed-lock/health';
import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';
import { register, Registry } from 'prom-client';

import { PendingPaymentsModule } from '../pending-payments/pending-payments.module.js';
import { OperationsController } from './operations.controller.js';
import { OperatorGuard } from './operator.guard.js';
import { PaymentProblemsController } from './payment-problems.controller.js';

@Module({
  imports: [
    TerminusModule,
    PendingPaymentsModule,
    LockMetricsModule.forRoot(), // into the default registry of prom-client
    LockDashboardModule.forRoot({ guards: [OperatorGuard], allowRelease: true, allowJobControl: true }),
  ],
  controllers: [OperationsController, PaymentProblemsController],
  providers: [LockHealthIndicator, { provide: Registry, useValue: register }],
})
export class OperationsModule {}
