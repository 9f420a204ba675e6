import {
  FencedOutError,
  IdempotencyInProgressError,
  IdempotencyKeyReusedError,
  IdempotencyLeaseLostError,
  IdempotencyOutcomeUnknownError,
  LeaseLostError,
  LeaseUncertainError,
  LockTimeoutError,
  StoreUnavailableError,
  UnfencedWriteError,
} from 'nestjs-distributed-lock';

import {
  RequestRejectedError,
  GatewayUnreachableError,
  StaleTokenError,
} from '../../../demo-billing/src/gateway/payment-gateway.js';
import { describeFailure, rejecterOf } from './failure.js';

const lost = (more: object = {}) => new LeaseLostError('lost', { key: 'k', reason: 'expired', ...more });

describe('a failed attempt', () => {
  it.each([
    ['a check that stopped the worker', lost(), 'lease-check'],
    ['the gateway, which had seen a newer token', new StaleTokenError('stale'), 'gateway-token'],
    ['the gateway, given as the cause', lost({ cause: new StaleTokenError('stale') }), 'gateway-token'],
    [
      'the check of its record',
      new IdempotencyLeaseLostError('lost', { reason: 'taken-over' }),
      'lease-check',
    ],
    ['the guard in the database', new FencedOutError('out', {}), 'database-guard'],
    ['no check, when all was done before the lease ended', lost({ value: { id: 'a' } }), null],
    ['no check, when the work had failed anyway', lost({ cause: new Error('disk full') }), null],
    ['no check, when the lock was busy', new LockTimeoutError('busy', { retryAfterMs: 1 }), null],
    ['no check, when the store was unavailable', new StoreUnavailableError('away', {}), null],
    ['no check, when the response was lost', new GatewayUnreachableError('gone'), null],
    ['no check, when something else was thrown', 'text', null],
  ])('was rejected by %s', (_, error, rejectedBy) => {
    expect(rejecterOf(error)).toBe(rejectedBy);
  });

  it.each([
    [new StoreUnavailableError('away', {}), false],
    [new LockTimeoutError('busy', { retryAfterMs: null }), false],
    [new LeaseUncertainError('doubt', {}), false],
    [lost(), false],
    [new GatewayUnreachableError('gone'), false],
    [new Error('connection refused'), false],
    [new IdempotencyInProgressError('elsewhere', { retryAfterMs: 1 }), false],
    [new IdempotencyLeaseLostError('taken over', { reason: 'taken-over' }), false],
    [new IdempotencyKeyReusedError('other data', {}), true],
    [new IdempotencyOutcomeUnknownError('ask an operator', {}), true],
    [new UnfencedWriteError('no token', {}), true],
    [new RequestRejectedError('no such currency'), true],
  ])('by %p is delivered again or given up', (error, permanent) => {
    expect(describeFailure(error).permanent).toBe(permanent);
  });

  it('is described in one line', () => {
    expect(describeFailure(new Error('first\nsecond'))).toMatchObject({ code: 'Error', message: 'first' });
    expect(describeFailure(lost()).code).toBe('LEASE_LOST');
  });
});
