// The hand-made locks that docs/start/patterns.md replaces, and the replacements that it gives only as options.
import { setTimeout as sleep } from 'node:timers/promises';
import { HttpException, Injectable, type INestApplicationContext } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Redis } from 'ioredis';
import { DistributedLockModule, Idempotent, Locked, LockService } from 'nestjs-distributed-lock';
import { DataSource } from 'typeorm';

const scriptModule = () => ({
  module: class Script {},
  imports: [
    DistributedLockModule.forRoot({
      store: process.env.LOCK_STORE,
      namespace: 'shop-test',
      script: true,
    }),
  ],
});

export class RedisLock {
  constructor(private readonly redis: Redis) {}

  async tryLock(key: string, seconds: number) {
    return (await this.redis.set(key, '1', 'EX', seconds, 'NX')) === 'OK';
  }

  async lock(key: string, seconds: number) {
    while (!(await this.tryLock(key, seconds))) await sleep(50);
  }

  async unlock(key: string) {
    await this.redis.del(key);
  }
}

export class OldWallets {
  constructor(private readonly old: RedisLock) {}

  async charge(id: string) {
    await this.old.lock(`wallet:${id}`, 30);
    try {
      await this.work(id);
    } finally {
      await this.old.unlock(`wallet:${id}`);
    }
  }

  async work(_id: string) {}
}

@Injectable()
export class Wallets {
  @Locked('wallet:<id>', { ttlMs: 30_000, waitMs: Infinity })
  async charge(id: string) {
    await this.work(id);
  }

  async work(_id: string) {}
}

@Injectable()
export class WalletsWithBothLocks {
  constructor(private readonly old: RedisLock) {}

  @Locked('wallet:<id>', { ttlMs: 30_000, waitMs: Infinity })
  async charge(id: string) {
    await this.old.lock(`wallet:${id}`, 30);
    await this.work(id).finally(() => this.old.unlock(`wallet:${id}`));
  }

  async work(_id: string) {}
}

export class OldMailboxes {
  constructor(private readonly old: RedisLock) {}

  async sync(id: string) {
    if (!(await this.old.tryLock(`sync:${id}`, 30))) return;
    try {
      await this.work(id);
    } finally {
      await this.old.unlock(`sync:${id}`);
    }
  }

  async work(_id: string) {}
}

@Injectable()
export class Mailboxes {
  @Locked('sync:<id>', { ttlMs: 30_000, onBusy: 'skip' })
  async sync(id: string) {
    await this.work(id);
  }

  async work(_id: string) {}
}

export class OldAlerts {
  constructor(private readonly old: RedisLock) {}

  async notify(id: string) {
    if (await this.old.tryLock(`alert:${id}`, 60)) await this.work(id);
  }

  async work(_id: string) {}
}

@Injectable()
export class Alerts {
  @Locked('alert:<id>', { minHoldMs: 60_000, onBusy: 'skip' })
  async notify(id: string) {
    await this.work(id);
  }

  async work(_id: string) {}
}

@Injectable()
export class LoginCodes {
  @Locked('login-code:<id>', {
    minHoldMs: 60_000,
    waitMs: 0,
    onBusy: () => {
      throw new HttpException('Try again later', 429);
    },
  })
  async send(id: string) {
    await this.work(id);
  }

  async work(_id: string) {}
}

export class OldEvents {
  constructor(private readonly old: RedisLock) {}

  async handle(id: string) {
    if (!(await this.old.tryLock(`event:${id}`, 3_600))) return;
    try {
      await this.work(id);
    } catch (error) {
      await this.old.unlock(`event:${id}`);
      throw error;
    }
  }

  async work(_id: string) {}
}

@Injectable()
export class Events {
  @Idempotent('event:<id>', { retentionMs: 3_600_000, fingerprint: false })
  async handle(id: string) {
    await this.work(id);
  }

  async work(_id: string) {}
}

export class OldRates {
  constructor(
    private readonly old: RedisLock,
    private readonly cache: Redis,
  ) {}

  async get(id: string) {
    return (await this.cache.get(`rate:${id}`)) ?? this.fill(id);
  }

  async fill(id: string) {
    await this.old.lock(`fill-rate:${id}`, 30);
    try {
      const cached = await this.cache.get(`rate:${id}`);
      if (cached !== null) return cached;
      const rate = await this.work(id);
      await this.cache.set(`rate:${id}`, rate, 'EX', 300);
      return rate;
    } finally {
      await this.old.unlock(`fill-rate:${id}`);
    }
  }

  async work(_id: string) {
    return '1.08';
  }
}

@Injectable()
export class Rates {
  constructor(private readonly cache: Redis) {}

  async get(id: string) {
    return (await this.cache.get(`rate:${id}`)) ?? this.fill(id);
  }

  @Locked('fill-rate:<id>', { ttlMs: 30_000, waitMs: 60_000 })
  async fill(id: string) {
    const cached = await this.cache.get(`rate:${id}`);
    if (cached !== null) return cached; // the previous owner has filled it
    const rate = await this.work(id);
    await this.cache.set(`rate:${id}`, rate, 'EX', 300);
    return rate;
  }

  async work(_id: string) {
    return '1.08';
  }
}

export async function oldMigrate(app: INestApplicationContext) {
  const db = app.get(DataSource);
  const session = db.createQueryRunner();
  await session.query('SELECT pg_advisory_lock(1)');
  try {
    await db.runMigrations();
  } finally {
    await session.query('SELECT pg_advisory_unlock(1)');
    await session.release();
  }
}

export async function oldSeed(old: RedisLock, work: () => Promise<void>) {
  const app = await NestFactory.createApplicationContext(scriptModule());
  try {
    if (!(await old.tryLock('seed', 600))) throw new Error('Already running');
    await work().finally(() => old.unlock('seed'));
  } finally {
    await app.close();
  }
}

export async function seed(work: () => Promise<void>) {
  const app = await NestFactory.createApplicationContext(scriptModule());
  try {
    const options = { waitMs: 0, maxHoldMs: Infinity };
    await app.get(LockService).withLock('seed', options, work);
  } finally {
    await app.close();
  }
}

export async function oldRepair(id: string, work: () => Promise<void>) {
  const redis = new Redis(process.env.LOCK_STORE!);
  const old = new RedisLock(redis);
  try {
    await old.lock(`wallet:${id}`, 30);
    await work().finally(() => old.unlock(`wallet:${id}`));
  } finally {
    await redis.quit();
  }
}

export async function oldFailOpen<T>(old: RedisLock, key: string, work: () => Promise<T>) {
  if (!(await old.tryLock(key, 30).catch(() => true))) throw new Error('Busy');
  return work().finally(() => old.unlock(key).catch(() => {}));
}
