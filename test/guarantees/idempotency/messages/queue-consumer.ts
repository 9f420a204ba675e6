import { Injectable, Module, type Type } from '@nestjs/common';
import type { Job } from 'bullmq';
import {
  CurrentLease,
  DistributedLockModule,
  Idempotent,
  IdempotencyKey,
  Locked,
  LockEvents,
  type Lease,
} from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';

export interface Payout {
  readonly invoice: string;
  readonly amount: number;
}

export type PayoutJob = Job<Payout, unknown>;

/** What a consumer reports about its calls. */
export type ConsumerNews =
  | { readonly type: 'ready' }
  | { readonly type: 'begun'; readonly invoice: string; readonly attempt: number }
  | { readonly type: 'charged'; readonly invoice: string; readonly token: number; readonly key: string }
  | { readonly type: 'returned'; readonly invoice: string; readonly result: unknown };

/** Long enough for the queue to give a stalled job to another worker meanwhile. */
const LEASE_MS = 10_000;
const ONCE = { leaseMs: LEASE_MS, waitMs: 0, fingerprint: (job: PayoutJob): Payout => job.data };
const HELD = { ttlMs: LEASE_MS, waitMs: 0 };

/** Pays what the jobs of a queue say. */
@Injectable()
export class Payouts {
  report: (news: ConsumerNews) => void = () => undefined;
  /** Stands for the time that the work takes. */
  gate: Promise<void> = Promise.resolve();

  /** By key: which attempt the record was claimed for. */
  readonly #attempts = new Map<string, number>();

  constructor(events: LockEvents) {
    events.subscribe((event) => {
      if (event.type === 'idempotency-claimed') this.#attempts.set(event.key, event.attempt);
    });
  }

  @Locked('invoice:<job.data.invoice>', HELD)
  @Idempotent('payout:<job.data.invoice>', { ...ONCE, onCrash: 'rerun' })
  async pay(job: PayoutJob, @IdempotencyKey() key = '', @CurrentLease() lease?: Lease): Promise<object> {
    return this.#charge(job, key, lease);
  }

  @Locked('invoice:<job.data.invoice>', HELD)
  @Idempotent('careful:<job.data.invoice>', ONCE)
  async payCarefully(
    job: PayoutJob,
    @IdempotencyKey() key = '',
    @CurrentLease() lease?: Lease,
  ): Promise<object> {
    return this.#charge(job, key, lease);
  }

  @Idempotent('hasty:<job.data.invoice>')
  async payHastily(job: PayoutJob, @IdempotencyKey() key = ''): Promise<object> {
    return this.#charge(job, key);
  }

  async #charge({ data: { invoice, amount } }: PayoutJob, key: string, lease?: Lease): Promise<object> {
    this.report({ type: 'begun', invoice, attempt: this.#attempts.get(key) ?? 0 });
    await this.gate;
    lease?.assertHeld(); // whoever wakes up too late stops here
    this.report({ type: 'charged', invoice, token: lease?.token ?? 0, key });
    return { invoice, amount, by: process.pid };
  }
}

export function consume(payouts: Payouts, job: PayoutJob): Promise<object> {
  switch (job.name) {
    case 'careful':
      return payouts.payCarefully(job);
    case 'hasty':
      return payouts.payHastily(job);
    default:
      return payouts.pay(job);
  }
}

export function consumerModule(url: string): Type {
  class Consumer {}
  const locks = DistributedLockModule.forRoot({
    store: redisStore({ url }),
    idempotency: { store: redisIdempotencyStore({ url }) },
    shutdownGraceMs: 100,
  });
  Module({ imports: [locks], providers: [Payouts] })(Consumer);
  return Consumer;
}
