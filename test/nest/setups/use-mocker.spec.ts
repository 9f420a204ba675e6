import { Inject, Injectable, type ModuleMetadata } from '@nestjs/common';
import { HealthIndicatorService } from '@nestjs/terminus';
import { Test } from '@nestjs/testing';
import { DistributedLockModule, Locked } from 'nestjs-distributed-lock';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';
import { LockHealthIndicator } from 'nestjs-distributed-lock/health';
import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import { Registry } from 'prom-client';
import { DataSource } from 'typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { Opened } from '../../support/opened.js';

class Mailer {}
class DatabaseModule {}

@Injectable()
class Orders {
  constructor(@Inject(Mailer) readonly mailer: Mailer) {}

  @Locked('orders')
  async place() {
    return 'placed';
  }
}

const operatorModules = () => [
  LockDashboardModule.forRoot({ guards: [{ canActivate: () => true }] }),
  LockMetricsModule.forRoot({ registry: new Registry() }),
];
const options = { store: 'memory:', idempotency: { store: 'memory:' } };
const SETUPS: Record<string, () => NonNullable<ModuleMetadata['imports']>> = {
  'forRoot()': () => [DistributedLockModule.forRoot(options), ...operatorModules()],
  'forRootAsync()': () => [DistributedLockModule.forRootAsync({ useFactory: () => options })],
  idempotentRoutes: () => [DistributedLockModule.forRoot({ ...options, idempotentRoutes: true })],
  'LockTesting.module()': () => [LockTesting.module(), ...operatorModules()],
  'LockTesting.setup()': () => {
    LockTesting.setup({ afterEach: () => undefined });
    return [];
  },
};

describeOnDatabases(['sqlite'], 'useMocker()', (start) => {
  const opened = new Opened();

  it.each(Object.entries(SETUPS))(
    "is asked only for the application's dependencies, with %s",
    async (_, setUp) => {
      const dataSource = await opened.server(await start()).connect();
      opened.atEnd(() => LockTesting.uninstall());
      const providers = [{ provide: DataSource, useValue: dataSource }];
      const imports = [
        ...setUp(),
        { module: DatabaseModule, global: true, providers, exports: providers },
        DistributedLockTypeOrmModule.forRoot(),
      ];
      const mocker = jest.fn(() => ({}));
      const module = await Test.createTestingModule({
        imports,
        providers: [Orders, { provide: HealthIndicatorService, useValue: {} }, LockHealthIndicator],
      })
        .useMocker(mocker)
        .compile();
      opened.atEnd(() => module.close());
      await module.init();

      expect(mocker.mock.calls).toEqual([[Mailer]]);
      expect(await module.get(Orders).place()).toBe('placed');
    },
  );
});
