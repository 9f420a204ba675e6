// Written against 1.1, and only compiled: see programs.full.spec.ts. Do not adapt it to a later release.
import type { DynamicModule } from '@nestjs/common';
import { aesGcmEncryption, DistributedLockModule, type ResultEncryption } from 'nestjs-distributed-lock';

export const encryption: ResultEncryption = aesGcmEncryption(process.env['RESULT_KEYS']?.split(','));
export const rotated: ResultEncryption = aesGcmEncryption([Buffer.alloc(32), process.env['OLD_KEY']]);

export const locks: DynamicModule = DistributedLockModule.forRoot({
  store: process.env['LOCK_STORE'],
  namespace: process.env['LOCK_NAMESPACE'],
  strict: '1.0',
  finishOnShutdown: true,
  idempotency: { encryption },
});
