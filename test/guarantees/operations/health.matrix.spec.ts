import { HealthCheckService, TerminusModule } from '@nestjs/terminus';
import { Test } from '@nestjs/testing';

import { LeaderElection, LockService } from 'nestjs-distributed-lock';
import { LockHealthIndicator } from 'nestjs-distributed-lock/health';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { eventually } from '../../support/eventually.js';

describe('LockHealthIndicator', () => {
  async function boot() {
    const app = await Test.createTestingModule({
      imports: [LockTesting.module(), TerminusModule.forRoot({ logger: false })],
      providers: [LockHealthIndicator],
    }).compile();
    await app.init();
    const [health, locks] = [app.get(HealthCheckService), app.get(LockHealthIndicator)];
    const check = () => health.check([() => locks.check('locks', { timeoutMs: 200 })]);
    return { app, check };
  }

  it('is up while the store responds, and down while it does not', async () => {
    const { app, check } = await boot();
    expect(await check()).toMatchObject({ status: 'ok', details: { locks: { status: 'up' } } });
    await LockTesting.unavailable(() =>
      expect(check()).rejects.toMatchObject({
        status: 503,
        response: {
          error: { locks: { status: 'down', message: 'The lock store "default" cannot grant locks.' } },
        },
      }),
    );
    expect(await check()).toMatchObject({ status: 'ok' });
    await app.close();
  });

  it('is degraded while the renewal of a lease has had no response', async () => {
    const { app, check } = await boot();
    const lease = await app.get(LockService).acquire('invoice:42');
    await LockTesting.unavailable(() => lease.extend(60_000).catch(() => undefined));
    expect(await check()).toMatchObject({
      status: 'degraded',
      details: { locks: { status: 'degraded', uncertainLeases: 1 } },
    });
    await lease.extend(60_000);
    expect(await check()).toMatchObject({ status: 'ok' });
    await lease.release();
    await app.close();
  });

  it('is degraded while the work of a leader goes on after its term, because this process does not campaign', async () => {
    const { app, check } = await boot();
    const elections = app.get(LeaderElection);
    let finish = (): void => undefined;
    const work = (): Promise<void> => new Promise((resolve) => (finish = resolve));
    elections.lead('price-feed', work, { graceMs: 0 });
    await eventually(() => expect(elections.status('price-feed')?.state).toBe('leading'));
    expect(await check()).toMatchObject({ status: 'ok' });
    await elections.stepDown('price-feed');
    expect(await check()).toMatchObject({
      status: 'degraded',
      details: { locks: { status: 'degraded', overdueRoles: ['price-feed'] } },
    });
    finish();
    await eventually(async () => expect(await check()).toMatchObject({ status: 'ok' }));
    await app.close();
  });
});
