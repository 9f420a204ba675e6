import type { StepOptions } from 'nestjs-distributed-lock';

import { billingWith, codes, deployment, SWEEP_MS, UNFINISHED } from './deployment.js';
import { failing, WITH_KEYS } from './provider.js';

class Amount {
  cents = 1900n;
}
class Client {
  readonly apiKey = 'sk_secret';
  readonly self = this;
}
class Charge {
  readonly id = 'ch1';
  readonly createdAt = new Date(5);
  readonly amounts = [new Amount()];
  readonly gateway = new Client();
  readonly _options = { apiKey: 'sk_secret' };
  readonly #status = 'paid';
  get status() {
    return this.#status;
  }
  isPaid() {
    return this.#status === 'paid';
  }
}
class Headers {
  'request-id' = 'req1';
  get(name: 'request-id') {
    return this[name];
  }
}

function httpResponse() {
  const config = { headers: { authorization: 'sk_secret' } };
  const response = {
    status: 201,
    data: { id: 'ch1', config: 1 },
    headers: new Headers(),
    config,
    request: {},
  };
  return Object.assign(response, {
    request: { response, abort: () => undefined },
    json: () => response.data,
  });
}

const REJECT = { onUnknown: 'reject', isRefusal: WITH_KEYS.isRefusal } as const;

/** The booking of the first attempt fails, so recoveries read the result of a done step. */
async function recovered<T>(
  respond: () => T,
  read: (result: T) => unknown,
  options: StepOptions<T> = REJECT,
) {
  const { boot, clock } = deployment();
  const [request, connect, booked] = [jest.fn(respond), failing(), [] as unknown[]];
  const { pay, calls } = await boot(
    billingWith(async ({ step }) => {
      const result = await step('charge', {}, request, options);
      connect();
      booked.push(read(result));
    }),
  );
  expect(await pay()).toBe(UNFINISHED);
  const [call] = await calls.unfinished();
  const stored = (await calls.journals.get(call!.id))!.body;
  const finish = async () => {
    await clock.advance(4 * SWEEP_MS);
    const reasons = (await calls.unfinished()).map(({ reason }) => reason ?? 'recovery due');
    return { booked, requests: request.mock.calls.length, reasons };
  };
  return { stored, calls, finish };
}

describe('a rerun gets the data of a response without a second request', () => {
  it("of an SDK's class", async () => {
    const { finish, stored } = await recovered(
      () => new Charge(),
      (charge) => [charge.id, charge.createdAt, charge.amounts[0]?.cents, Reflect.get(charge, 'failure')],
    );
    expect(await finish()).toEqual({
      booked: [['ch1', new Date(5), 1900n, undefined]],
      requests: 1,
      reasons: [],
    });
    expect([stored.includes('sk_secret'), codes()]).toEqual([
      false,
      expect.not.arrayContaining(['STEP_RESULT_OMITTED']),
    ]);
  });

  it('of an HTTP client, with cycles and functions', async () => {
    const { finish, stored } = await recovered(
      httpResponse,
      ({ status, data, headers }) => [status, data, headers['request-id']],
      WITH_KEYS,
    );
    expect(await finish()).toEqual({
      booked: [[201, { id: 'ch1', config: 1 }, 'req1']],
      requests: 1,
      reasons: [],
    });
    expect(stored).not.toContain('sk_secret');
  });

  it('in a list', async () => {
    const { finish } = await recovered(
      () => [new Amount(), new Amount()],
      (amounts) => amounts.map(({ cents }) => cents),
    );
    expect(await finish()).toEqual({ booked: [[1900n, 1900n]], requests: 1, reasons: [] });
  });

  it('also after an operator has confirmed the step without a result', async () => {
    const { finish, calls } = await recovered(
      () => new Charge(),
      ({ id }) => id,
    );
    await calls.resolveStep('payment:1', 'charge', { completed: undefined });
    expect(await finish()).toEqual({ booked: ['ch1'], requests: 1, reasons: [] });
  });
});

describe.each<[string, (charge: Charge) => unknown]>([
  ['a method', (charge) => charge.isPaid()],
  ['a getter', (charge) => charge.status],
  ['the class', (charge) => charge instanceof Charge],
  ['the class of a part', (charge) => charge.amounts[0] instanceof Amount],
  ['a property that was left out', (charge) => charge.gateway.apiKey],
  ['all properties', (charge) => Object.values(charge).length],
  ['whether it has a member', (charge) => 'isPaid' in charge && charge.isPaid()],
])('a rerun that needs %s of a response', (_, read) => {
  const expected = read(new Charge());

  it('fetches it again with the same key', async () => {
    const { finish } = await recovered(() => new Charge(), read, WITH_KEYS);
    expect(await finish()).toEqual({ booked: [expected], requests: 2, reasons: [] });
  });

  it('looks it up', async () => {
    const { finish } = await recovered(() => new Charge(), read, {
      onUnknown: () => ({ completed: new Charge() }),
    });
    expect(await finish()).toEqual({ booked: [expected], requests: 1, reasons: [] });
  });

  it('waits for an operator if it can do neither', async () => {
    const { finish } = await recovered(() => new Charge(), read);
    expect(await finish()).toEqual({ booked: [], requests: 1, reasons: ['result-omitted'] });
  });
});

it('does not complete a call that catches the error for a missing part', async () => {
  const { finish } = await recovered(
    () => new Charge(),
    (charge) => {
      try {
        return charge.isPaid();
      } catch {
        return false;
      }
    },
  );
  expect((await finish()).reasons).toEqual(['result-omitted']);
});
