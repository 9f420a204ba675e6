import { Injectable, Module } from '@nestjs/common';
import { Test, type TestingModule } from '@nestjs/testing';
import {
  CurrentLease,
  DistributedLockModule,
  Idempotent,
  Locked,
  LockService,
  type Lease,
} from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';
import { LockTesting } from 'nestjs-distributed-lock/testing';

/** No server listens there, so an application that connects to it does not boot. */
const url = 'redis://127.0.0.1:1';

@Injectable()
class Billing {
  runs = 0;

  @Idempotent('payout:<0>')
  @Locked('invoice:<0>')
  async pay(_id: string, @CurrentLease() lease?: Lease): Promise<object> {
    return Promise.resolve({ run: (this.runs += 1), token: lease?.token });
  }
}

const locks = DistributedLockModule.forRoot({
  store: redisStore({ url }),
  idempotency: { store: redisIdempotencyStore({ url }) },
});

@Module({ imports: [locks], providers: [Billing], exports: [Billing] })
class AppModule {}

describe('An end-to-end test of an application whose Redis is not there', () => {
  afterEach(() => LockTesting.uninstall());

  async function paysOnce(module: TestingModule): Promise<void> {
    const app = await module.createNestApplication().init();
    const billing = app.get(Billing);
    const result = await billing.pay('1');
    expect(result).toEqual({ run: 1, token: LockTesting.tokenOf('invoice:1') });
    expect(await billing.pay('1')).toEqual(result);
    const release = await LockTesting.holdElsewhere('invoice:2');
    expect(await app.get(LockService).tryAcquire('invoice:2')).toBeNull();
    await release();
    await app.close();
  }

  it('runs on locks in memory when it overrides LockService, one application after the other', async () => {
    for (let app = 0; app < 2; app += 1) {
      const builder = Test.createTestingModule({ imports: [AppModule] });
      await paysOnce(await builder.overrideProvider(LockService).useValue(LockTesting.install()).compile());
    }
  });

  it('runs on locks in memory when it overrides what forRoot() has returned', async () => {
    const builder = Test.createTestingModule({ imports: [AppModule] });
    await paysOnce(await builder.overrideModule(locks).useModule(LockTesting.module()).compile());
  });

  it('gets an error with the fix when it overrides the class of the module, which replaces nothing', async () => {
    const builder = Test.createTestingModule({ imports: [AppModule] });
    const overridden = builder.overrideModule(DistributedLockModule).useModule(LockTesting.module());
    await expect(overridden.compile()).rejects.toThrow(
      /replaces nothing.*Write overrideProvider\(LockService\)/,
    );
  });
});
