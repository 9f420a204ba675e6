import {
  Controller,
  Inject,
  Post,
  type Type,
  Version,
  type VersioningOptions,
  VersioningType,
} from '@nestjs/common';
import { Idempotent } from 'nestjs-distributed-lock';

import { Calls } from '../idempotent/http-adapters.js';
import { Applications, OF_ANN, runsOf } from './applications.js';

@Controller({ path: 'orders', version: '1' })
class Orders {
  constructor(@Inject(Calls) protected readonly calls: Calls) {}

  @Post()
  create() {
    return this.calls.run('done');
  }
}

@Controller({ path: 'orders', version: '2' })
class Inherited extends Orders {}

@Controller()
class Decorated {
  @Post('/orders')
  @Version('3')
  @Idempotent()
  async create() {}
}

@Controller({ path: 'orders', version: '2' })
class Named extends Orders {
  @Post()
  @Idempotent({ name: 'orders-v2', required: false })
  override create() {
    return this.calls.run('done');
  }
}

describe('the versions of a route', () => {
  const apps = new Applications('Express');
  const start = (
    controllers: Type[],
    versioning: VersioningOptions = { type: VersioningType.HEADER, header: 'v' },
  ) => apps.start(controllers, { configure: (nest) => nest.enableVersioning(versioning) });

  it('cause a warning unless the version is in the path', async () => {
    await start([Orders, Inherited, Decorated]);
    expect(apps.warned('VERSIONS_SHARE_RECORDS')).toEqual([
      'Orders.create',
      'Inherited.create',
      'Decorated.create',
    ]);
    await start([Orders, Inherited, Decorated], { type: VersioningType.URI });
    expect(apps.warned('VERSIONS_SHARE_RECORDS')).toEqual([]);
  });

  it('have their own records with the advised decorator, and need no key', async () => {
    const app = await start([Orders, Named]);
    expect(apps.warned('VERSIONS_SHARE_RECORDS')).toEqual([]);
    for (const v of ['1', '2']) {
      const headers = { ...OF_ANN.headers, v };
      expect(await runsOf(app, '/orders', { key: 'k', headers })).toBe(1);
      expect(await runsOf(app, '/orders', { headers })).toBe(2);
    }
  });
});
