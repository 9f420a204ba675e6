// The spec that `nest generate` writes lists one class, and knows nothing of this library.
import { Controller, Injectable, Post, Scope } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { Idempotent, Locked } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

const body = jest.fn();

@Injectable()
class Billing {
  @Locked('invoice')
  async run() {
    body();
  }
}

@Injectable({ scope: Scope.REQUEST })
class BillingPerRequest extends Billing {}

@Controller()
class Payments {
  @Post()
  @Idempotent()
  async run() {
    body();
  }
}

afterEach(async () => {
  body.mockClear();
  await LockTesting.uninstall();
});

describe.each([Billing, BillingPerRequest, Payments])('a testing module with only %p', (type) => {
  const builder = () =>
    Test.createTestingModule({ [type === Payments ? 'controllers' : 'providers']: [type] });

  it('compiles, and never runs a decorated method unprotected', async () => {
    const instance = await (await builder().compile()).resolve(type);
    await expect(instance.run()).rejects.toThrow(/testing module has no locks.*LockTesting\.setup\(\)/);
    expect(body).not.toHaveBeenCalled();
  });

  it('compiles with a mocker that knows only its own tokens', async () => {
    const module = await builder()
      .useMocker(() => undefined)
      .compile();
    expect(await module.resolve(type)).toBeInstanceOf(type);
  });

  it('runs the method after the advised setup', async () => {
    LockTesting.setup({ afterEach: () => undefined });
    await (await (await builder().compile()).resolve(type)).run();
    expect(body).toHaveBeenCalledTimes(1);
  });
});

describe('an idempotent controller whose dependencies are all mocked', () => {
  const deepMock = (): object =>
    new Proxy(jest.fn(), { get: (_, name) => (name === 'then' ? undefined : deepMock()) });
  const create = async () =>
    (
      await Test.createTestingModule({ controllers: [Payments] })
        .useMocker(deepMock)
        .compile()
    ).get(Payments);

  it('is advised to call LockTesting.setup(), and runs after that', async () => {
    await expect((await create()).run()).rejects.toThrow(
      /testing module has no locks.*LockTesting\.setup\(\)/,
    );
    const mocked = await create();
    LockTesting.setup({ afterEach: () => undefined });
    await mocked.run();
    await (await create()).run();
    expect(body).toHaveBeenCalledTimes(2);
  });
});
