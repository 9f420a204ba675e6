// Written against 0.9, and only compiled: see programs.full.spec.ts. Do not adapt it to a later release.
import type { DynamicModule } from '@nestjs/common';
import type { Cluster, Redis } from 'ioredis';
import {
  DistributedLockModule,
  Idempotent,
  type IdempotentRoutesOptions,
  type LockService,
  SkipIdempotency,
} from 'nestjs-distributed-lock';
import {
  installWriteTriggerSql,
  removeWriteTriggerSql,
  type WriteTriggerOptions,
} from 'nestjs-distributed-lock/orm';
import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';

const idempotentRoutes: IdempotentRoutesOptions = { header: 'X-Request-Id', onUnavailable: 'run' };

export function withOwnClient(client: Redis | Cluster): DynamicModule {
  return DistributedLockModule.forRoot({
    store: redisStore({ client }),
    idempotency: { store: redisIdempotencyStore({ client }), caller: 'anybody' },
    idempotentRoutes,
    httpExceptions: true,
  });
}

export class Orders {
  @SkipIdempotency()
  search(): string[] {
    return [];
  }

  @Idempotent({ onUnavailable: 'run' })
  like(): Promise<number> {
    return Promise.resolve(1);
  }
}

export function stopAtShutdown(locks: LockService): void {
  locks.shutdownSignal.throwIfAborted();
}

const trigger: WriteTriggerOptions = { columns: ['cents'], inserts: true, observe: true };
export const up: string[] = installWriteTriggerSql('postgres', 'account', {
  ...trigger,
  key: 'account:<id>',
});
export const down: string[] = removeWriteTriggerSql('postgres', 'account');
