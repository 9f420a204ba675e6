// How each contender locks a loan, for `replica.mjs`. Each responds with 423 if its wait times out.
import { HttpException, UseInterceptors } from '@nestjs/common';
import { Redis } from 'ioredis';

import { load, OPTIONS } from '../setup/measured-build.mjs';
import { requirePeer } from '../setup/peers.mjs';
import { WAIT_MS } from './cases.mjs';

/** @typedef {import('typeorm').EntityManager} EntityManager */
/** @typedef {(manager: EntityManager, lockedLoan?: object) => Promise<object>} Work */
/** @typedef {(key: string, waitMs: number, work: () => Promise<object>) => Promise<object>} WithLock */
/**
 * @typedef {object} Lock
 * @property {(manager: EntityManager, loanId: string, work: Work) => Promise<object>} around
 * @property {MethodDecorator[]} [decorators]
 * @property {MethodDecorator[]} [routeDecorators]
 * @property {unknown[]} [imports]
 * @property {import('pg').PoolConfig} [poolOptions]
 */

/** This library's default. */
const TTL_MS = 15_000;
const LOCK_NOT_AVAILABLE = '55P03';

/** A restarted application has the same entity class, which must be decorated only once. @type {Set<Function>} */
const fencedEntities = new Set();

const timedOut = () => new HttpException('The loan is locked', 423);

/** @type {Record<string, (context: { redisUrl: string, Loan: Function }) => Lock>} */
export const LOCKS = {
  library: (context) => fencedLock(context, 'bank'),
  unfenced: ({ redisUrl }) => libraryLock(redisUrl, 'unfenced', []),
  hand_made({ redisUrl }) {
    const { NodeIdempotencyInterceptor, NodeIdempotencyModule } = requirePeer('@node-idempotency/nestjs');
    return {
      ...lockOf('hand-made', mutexOn(redisUrl)),
      imports: [
        NodeIdempotencyModule.forRootAsync({ storage: { adapter: 'redis', options: { url: redisUrl } } }),
      ],
      routeDecorators: [UseInterceptors(NodeIdempotencyInterceptor)],
    };
  },
  semaphore: ({ redisUrl }) => lockOf('plain', mutexOn(redisUrl)),
  queued_semaphore: ({ redisUrl }) => lockOf('queued', withLocalQueue(mutexOn(redisUrl))),
  row_lock: ({ Loan }) => ({
    poolOptions: { lock_timeout: WAIT_MS },
    around: (manager, id, work) =>
      manager
        .transaction(async (tx) =>
          work(tx, await tx.findOne(Loan, { where: { id }, lock: { mode: 'pessimistic_write' } })),
        )
        .catch((error) => {
          throw error.code === LOCK_NOT_AVAILABLE ? timedOut() : error;
        }),
  }),
};

/** @param {{ redisUrl: string, Loan: Function }} context @param {string} namespace @returns {Lock} */
function fencedLock({ redisUrl, Loan }, namespace) {
  const { DistributedLockTypeOrmModule, FencedBy, LockTokenColumn } = load('nestjs-distributed-lock/typeorm');
  if (!fencedEntities.has(Loan)) {
    fencedEntities.add(Loan);
    LockTokenColumn()(Loan.prototype, 'lockToken');
    FencedBy('loan:<id>')(Loan);
  }
  return libraryLock(redisUrl, namespace, [DistributedLockTypeOrmModule.forRoot()]);
}

/** @param {string} store @param {string} namespace @param {unknown[]} imports @returns {Lock} */
function libraryLock(store, namespace, imports) {
  // Loaded here, so that the baselines are measured without it.
  const { DistributedLockModule, Idempotent, Locked } = load('nestjs-distributed-lock');
  return {
    imports: [DistributedLockModule.forRoot({ store, namespace, ...OPTIONS }), ...imports],
    decorators: [Idempotent('instalment:<loanId>:<paymentId>'), Locked('loan:<loanId>')],
    around: (manager, _loanId, work) => work(manager),
  };
}

/** @param {string} prefix all contenders share one Redis @param {WithLock} withLock @returns {Lock} */
function lockOf(prefix, withLock) {
  return { around: (manager, loanId, work) => withLock(`${prefix}:${loanId}`, WAIT_MS, () => work(manager)) };
}

/** @param {string} url of Redis @returns {WithLock} */
function mutexOn(url) {
  const { Mutex } = requirePeer('redis-semaphore');
  const redis = new Redis(url);
  return async (key, waitMs, work) => {
    const mutex = new Mutex(redis, key, { lockTimeout: TTL_MS, acquireTimeout: waitMs });
    if (!(await mutex.tryAcquire())) throw timedOut();
    return work().finally(() => mutex.release());
  };
}

/**
 * Lets only a key's first caller in this process poll. The others need no timer, because those ahead of them have
 * earlier deadlines.
 * @param {WithLock} withLock @returns {WithLock}
 */
function withLocalQueue(withLock) {
  /** @type {Map<string, Promise<object>>} */
  const lastCalls = new Map();
  return (key, waitMs, work) => {
    const deadlineMs = performance.now() + waitMs;
    const call = Promise.allSettled([lastCalls.get(key)]).then(() => {
      const leftMs = deadlineMs - performance.now();
      if (leftMs <= 0) throw timedOut();
      return withLock(key, leftMs, work);
    });
    lastCalls.set(key, call);
    return call.finally(() => lastCalls.get(key) === call && lastCalls.delete(key));
  };
}
