import { Logger, type ArgumentsHost } from '@nestjs/common';
import type { HttpAdapterHost } from '@nestjs/core';
import { firstValueFrom, type Observable } from 'rxjs';

import {
  FencedOutError,
  isLockError,
  LeaseLostError,
  LockConfigInvalidError,
  LockKeyInvalidError,
  LockTimeoutError,
  ShuttingDownError,
  StoreUnavailableError,
  type LockError,
} from '../../core/index.js';
import { IdempotencyKeyInvalidError } from '../../idempotency/index.js';
import { toHttpException } from '../errors/lock-problem.js';
import { LockExceptionFilter } from './lock-exception.filter.js';

const busy = (retryAfterMs: number | null): LockTimeoutError =>
  new LockTimeoutError('busy', { key: 'invoice:42', store: 'default', retryAfterMs });

interface Parts {
  readonly response?: unknown;
  readonly client?: unknown;
  readonly context?: unknown;
}

function hostOf(type: string, parts: Parts = {}): ArgumentsHost {
  return {
    getType: () => type,
    getArgs: () => [],
    switchToHttp: () => ({ getResponse: () => parts.response }),
    switchToWs: () => ({ getClient: () => parts.client }),
    switchToRpc: () => ({ getContext: () => parts.context }),
  } as unknown as ArgumentsHost;
}

describe('toHttpException', () => {
  it.each<[string, LockError, number]>([
    ['busy', busy(100), 423],
    ['a key that cannot be made', new LockKeyInvalidError('key'), 400],
    ['a client without a key', new IdempotencyKeyInvalidError('header'), 400],
    [
      'arguments that cannot be compared: a programmer has to look',
      new IdempotencyKeyInvalidError('a Money', { cause: new Error('#cents') }),
      500,
    ],
    ['a store that is away', new StoreUnavailableError('away', {}), 503],
    ['shutdown', new ShuttingDownError('stop', {}), 503],
    ['a loss', new LeaseLostError('lost', { reason: 'expired' }), 503],
    ['a rejected write', new FencedOutError('fenced', {}), 503],
    ['wrong wiring', new LockConfigInvalidError('config'), 500],
    [
      'busy behind a body that had begun',
      new LockTimeoutError('x', { retryAfterMs: 1, outcome: 'unknown' }),
      503,
    ],
    ['a missing key behind a body that had begun', new LockKeyInvalidError('x', { outcome: 'unknown' }), 503],
    [
      'wrong wiring behind a body that had begun: a programmer has to look',
      new LockConfigInvalidError('x', { outcome: 'unknown' }),
      500,
    ],
  ])('%s', (_, error, status) => {
    const exception = toHttpException(error);
    expect(exception?.getStatus()).toBe(status);
    expect(exception?.problem).toMatchObject({ status, code: error.code, outcome: error.outcome });
    expect(exception?.cause).toBe(error);
    expect(status).toBeGreaterThanOrEqual(error.outcome === 'unknown' ? 500 : 400);
  });

  it.each([
    [null, '2'],
    [0, '1'],
    [999, '1'],
    [1_001, '2'],
    [60_000, '60'],
  ])('sets Retry-After for %s ms, in whole seconds', (retryAfterMs, seconds) => {
    expect(toHttpException(busy(retryAfterMs))?.headers['Retry-After']).toBe(seconds);
  });

  it.each([
    ['a store that is away', new StoreUnavailableError('away', {}), '2'],
    ['shutdown: another replica may do it', new ShuttingDownError('stop', {}), '2'],
    [
      'a store that became unresponsive afterwards',
      new StoreUnavailableError('away', { outcome: 'unknown' }),
      undefined,
    ],
    ['wrong wiring', new LockConfigInvalidError('config'), undefined],
  ])('sets Retry-After only if nothing was done and a retry may succeed: %s', (_, error, seconds) => {
    expect(toHttpException(error)?.headers['Retry-After']).toBe(seconds);
  });

  it('names the header to a client that sent no key, but not for a mistake in the code', () => {
    const detailOf = (cause?: Error): string | undefined =>
      toHttpException(new IdempotencyKeyInvalidError('m', { cause }))?.problem.detail;
    expect(detailOf()).toContain('Idempotency-Key');
    expect(detailOf(new Error('a Money'))).toBe('This request was not carried out.');
  });

  it('knows the errors of another copy of the package by their mark', () => {
    const foreign = Object.assign(new Error('foreign'), {
      [Symbol.for('nestjs-distributed-lock/error')]: true,
      code: 'LOCK_TIMEOUT',
      statusCode: 423,
      outcome: 'not-started',
      retryAfterMs: 3_000,
    });
    expect(isLockError(foreign)).toBe(true);
    expect(toHttpException(foreign)?.headers['Retry-After']).toBe('3');
  });

  it.each([[new Error('x')], [undefined], ['text'], [{ code: 'LOCK_TIMEOUT' }]])(
    'leaves %p alone',
    (error) => {
      expect(toHttpException(error)).toBeUndefined();
    },
  );
});

describe('LockExceptionFilter', () => {
  const adapter = { isHeadersSent: jest.fn(), setHeader: jest.fn(), reply: jest.fn(), end: jest.fn() };
  const lockFilter = new LockExceptionFilter({ httpAdapter: adapter } as unknown as HttpAdapterHost);

  beforeEach(() => {
    jest.resetAllMocks();
    for (const level of ['error', 'warn'] as const)
      jest.spyOn(Logger.prototype, level).mockImplementation(() => undefined);
  });

  it('is chosen by Nest for the errors of locks only', () => {
    const [type] = Reflect.getMetadata('__filterCatchExceptions__', LockExceptionFilter) as [
      abstract new () => unknown,
    ];
    expect(busy(1) instanceof type).toBe(true);
    expect(new Error('x') instanceof type).toBe(false);
  });

  it('responds through the adapter, so that Express and Fastify both work', () => {
    const response = {};
    lockFilter.catch(busy(2_000), hostOf('http', { response }));
    expect(adapter.setHeader).toHaveBeenCalledWith(response, 'Retry-After', '2');
    expect(adapter.setHeader).toHaveBeenCalledWith(
      response,
      'Content-Type',
      'application/problem+json; charset=utf-8',
    );
    expect(adapter.reply).toHaveBeenCalledWith(
      response,
      expect.stringContaining('"code":"LOCK_TIMEOUT"'),
      423,
    );
  });

  it('logs the holder of a long-held lock once a minute, and never names it in the response', () => {
    const heldFor = (key: string, heldMs: number) =>
      new LockTimeoutError(`Lock "${key}": billing-1 has it.`, {
        ...{ key, retryAfterMs: 1 },
        holder: { name: 'billing-1', token: 7, heldMs },
        help: heldMs < 10_000 ? null : `Its holder may hang: npx … show ${key}`,
      });
    const clock = jest.spyOn(performance, 'now').mockReturnValue(0);
    const meet = (key: string, heldMs: number) =>
      lockFilter.catch(heldFor(key, heldMs), hostOf('http', { response: {} }));
    meet('invoice:41', 9_999);
    for (let i = 0; i < 100; i += 1) meet('invoice:42', 10_000 + i);
    meet('invoice:43', 48_000);
    clock.mockReturnValue(60_000);
    meet('invoice:42', 70_000);
    clock.mockRestore();
    const lines = jest.mocked(Logger.prototype.warn).mock.calls.map(([line]) => line as string);
    expect(
      lines.map((line) => /^\[LOCK_TIMEOUT\] Lock "(.+)": billing-1 has it\. .*npx/.exec(line)?.[1]),
    ).toEqual(['invoice:42', 'invoice:43', 'invoice:42']);
    expect(JSON.stringify(adapter.reply.mock.calls)).not.toContain('billing-1');
  });

  it('only ends a response that has begun', () => {
    adapter.isHeadersSent.mockReturnValue(true);
    const response = {};
    lockFilter.catch(busy(1), hostOf('http', { response }));
    expect(adapter.end).toHaveBeenCalledWith(response);
    expect(adapter.reply).not.toHaveBeenCalled();
  });

  it('passes the error on as it is where "http" has no response', () => {
    const error = busy(1);
    expect(() => lockFilter.catch(error, hostOf('http'))).toThrow(error);
  });

  const problemFields = {
    message: 'Another request is using the same resource. Nothing was done. Retry later.',
    code: 'LOCK_TIMEOUT',
    outcome: 'not-started',
    retryAfterMs: 1,
  };

  it('reports to a GraphQL client in the extensions of the error', () => {
    const { message, ...extensions } = problemFields;
    const thrown = caughtFrom(() => lockFilter.catch(busy(1), hostOf('graphql')));
    expect(thrown).toMatchObject({ message, extensions });
  });

  it('reports to the caller of a message handler, and logs too, since an event has no caller', async () => {
    const response = lockFilter.catch(busy(1), hostOf('rpc')) as Observable<never>;
    await expect(firstValueFrom(response)).rejects.toEqual({ status: 'error', ...problemFields });
    expect(Logger.prototype.warn).toHaveBeenCalledWith('[LOCK_TIMEOUT] busy');
  });

  it('emits the error to the client of a socket, since Nest would not catch a thrown one', () => {
    const emit = jest.fn();
    lockFilter.catch(busy(1), hostOf('ws', { client: { emit } }));
    expect(emit).toHaveBeenCalledWith('exception', { status: 'error', ...problemFields });
    const send = jest.fn();
    lockFilter.catch(busy(1), hostOf('ws', { client: { readyState: 1, send, emit } }));
    expect(JSON.parse(send.mock.calls[0][0] as string)).toMatchObject({ event: 'exception' });
    expect(emit).toHaveBeenCalledTimes(1);
  });
});

function caughtFrom(work: () => unknown): unknown {
  try {
    return work();
  } catch (error) {
    return error;
  }
}
