// Written against 1.3, and only compiled: see programs.full.spec.ts. Do not adapt it to a later release.
// That release added no type, so this is the set-up of its README.
import { Injectable, type DynamicModule } from '@nestjs/common';
import { DistributedLockModule, Idempotent, LockContext, Locked } from 'nestjs-distributed-lock';

export const locks: DynamicModule = DistributedLockModule.forRoot({
  store: process.env['LOCK_STORE'],
  namespace: process.env['LOCK_NAMESPACE'],
  strict: '1.0',
  finishOnShutdown: true,
});

@Injectable()
export class LoansService {
  constructor(private readonly lock: LockContext) {}

  @Idempotent('instalment:<loanId>:<paymentId>')
  @Locked('loan:<loanId>')
  async book(loanId: string, paymentId: string, cents: number) {
    return { loanId, paymentId, cents, token: this.lock.token };
  }
}
