import { randomUUID } from 'node:crypto';
import { inspect } from 'node:util';

import type { INestApplication, ModuleMetadata } from '@nestjs/common';
import type { AbstractHttpAdapter } from '@nestjs/core';
import { Test } from '@nestjs/testing';
import { retryDelayMs, didNotRun, DistributedLockModule, LockService } from 'nestjs-distributed-lock';

import { Calls } from '../idempotent/http-adapters.js';
import { Billing, type Order } from './shop.js';

export interface Envelope {
  readonly key?: string | undefined;
  readonly token?: string | undefined;
}

export interface RunningShop {
  readonly app: INestApplication;
  /** Sends an order to a handler. Rejects with the error as the transport's client reports it. */
  readonly send: (handler: string, order: Order, envelope: Envelope) => Promise<unknown>;
  /** The properties by which this transport's client recognizes an error that it may retry. */
  readonly retryable: object;
  readonly close: () => Promise<void>;
}

export function headersOf({ key, token }: Envelope): Record<string, string> {
  return { ...(key && { 'Idempotency-Key': key }), ...(token && { authorization: token }) };
}

export async function createApp(store: string, parts: ModuleMetadata, adapter?: AbstractHttpAdapter) {
  const idempotency = { caller: (request: { user: { name: string } }) => request.user.name };
  const module = await Test.createTestingModule({
    imports: [
      DistributedLockModule.forRoot({ store, name: 'replica-7', idempotency }),
      ...(parts.imports ?? []),
    ],
    controllers: parts.controllers ?? [],
    providers: [Calls, Billing, ...(parts.providers ?? [])],
  }).compile();
  const options = { logger: false, forceCloseConnections: true } as const;
  return adapter ? module.createNestApplication(adapter, options) : module.createNestApplication(options);
}

/** What `@Idempotent()` promises on every transport. Returns the running application, for further tests. */
export function transportContract(start: () => Promise<RunningShop>): () => RunningShop {
  let shop: RunningShop;
  let calls: Calls;
  let id: string;

  beforeAll(async () => {
    shop = await start();
    calls = shop.app.get(Calls);
  });
  beforeEach(() => {
    calls.count = 0;
    id = randomUUID();
  });
  afterAll(() => shop.close());

  const send = (handler: string, { cents = 10, ...envelope }: Envelope & { cents?: number } = {}) =>
    shop.send(handler, { id, cents }, { key: id, token: 'ann.1', ...envelope });

  async function expectRejection(response: Promise<unknown>, code: string, { retryable = false } = {}) {
    const error = await response.catch((thrown: unknown) => thrown);
    const text = inspect(error, { depth: null });
    expect(text).toContain(code);
    expect(text).not.toMatch(new RegExp(`${id}|replica-7`));
    expect(didNotRun(error)).toBe(true);
    expect(retryDelayMs(error) !== null).toBe(retryable);
    if (retryable) expect(error).toMatchObject(shop.retryable);
  }

  it('replays a retry, and runs again for a new key', async () => {
    expect(await send('pay')).toEqual({ run: 1, cents: 10 });
    expect(await send('pay')).toEqual({ run: 1, cents: 10 });
    expect(await send('pay', { key: randomUUID() })).toEqual({ run: 2, cents: 10 });
  });

  it('does not run a concurrent duplicate', async () => {
    const open = calls.close();
    const first = send('pay');
    await Promise.race([first, calls.arrival()]);
    await expectRejection(send('pay').finally(open), 'IDEMPOTENCY_IN_PROGRESS', { retryable: true });
    expect(await first).toEqual(await send('pay'));
    expect(calls.count).toBe(1);
  });

  it.each(['pay', 'book'])('rejects another payload: %s', async (handler) => {
    await send(handler);
    await expectRejection(send(handler, { cents: 99 }), 'IDEMPOTENCY_KEY_REUSED');
    expect(calls.count).toBe(1);
  });

  it.each(['pay', 'subscribe'])('keeps two users with one key apart: %s', async (handler) => {
    expect(await send(handler)).toMatchObject({ run: 1 });
    expect(await send(handler, { token: 'bob.1' })).toMatchObject({ run: 2 });
    expect(await send(handler)).toMatchObject({ run: 1 });
  });

  it.each(['pay', 'book', 'subscribe'])('replays after a refreshed login: %s', async (handler) => {
    expect(await send(handler)).toEqual(await send(handler, { token: 'ann.2' }));
    expect(calls.count).toBe(1);
  });

  it('gives the result of a business key to its user and to jobs, and rejects another user', async () => {
    await send('settle');
    await expectRejection(send('settle', { token: 'bob.1' }), 'IDEMPOTENCY_KEY_REUSED');
    expect(await send('settle', { token: 'ann.2' })).toMatchObject({ run: 1 });
    expect(await shop.app.get(Billing).settle(id)).toEqual({ run: 1 });
  });

  it("gives the result of a business key to each user with caller: 'anybody'", async () => {
    await send('share');
    expect(await send('share', { token: 'bob.1' })).toMatchObject({ run: 1 });
  });

  it('withholds the result of a business key from another user if the handler reads the user', async () => {
    await send('book');
    await expectRejection(send('book', { token: 'bob.1' }), 'IDEMPOTENCY_KEY_REUSED');
    expect(calls.count).toBe(1);
  });

  it('lets the client retry a busy lock', async () => {
    const lease = await shop.app.get(LockService).acquire(`invoice:${id}`);
    await expectRejection(
      send('pay').finally(() => lease.release()),
      'LOCK_TIMEOUT',
      { retryable: true },
    );
    expect(await send('pay')).toMatchObject({ run: 1 });
  });

  it('rejects a missing key unless it is optional', async () => {
    await expectRejection(send('pay', { key: undefined }), 'IDEMPOTENCY_KEY_INVALID');
    for (const key of [undefined, undefined, id, id]) await send('optional', { key });
    expect(calls.count).toBe(3);
  });

  return () => shop;
}
