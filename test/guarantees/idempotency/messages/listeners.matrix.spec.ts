// Nobody retries a listener once its publisher has succeeded, so it waits for its lock. The clock is manual.
import { Controller, Inject, Injectable, Param, Post, type INestApplication } from '@nestjs/common';
import { CqrsModule, EventBus, EventsHandler } from '@nestjs/cqrs';
import { EventEmitter2, EventEmitterModule, OnEvent } from '@nestjs/event-emitter';
import { Test } from '@nestjs/testing';
import {
  DistributedLockModule,
  IdempotencyService,
  Locked,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import request from 'supertest';

import { until } from '../../../support/eventually.js';

class Ordered {}

let outcomes: string[];
let onEvent: () => Promise<unknown>;

@Injectable()
@EventsHandler(Ordered)
class Stock {
  @OnEvent('ordered')
  async handle() {
    outcomes.push(await onEvent().then(String, ({ code }) => code));
  }
}

@Controller()
class Orders {
  @Inject(EventEmitter2) emitter!: EventEmitter2;
  @Inject(EventBus) bus!: EventBus;

  @Post(':bus/:ending')
  @Locked('order')
  async order(@Param('bus') bus: string, @Param('ending') ending: string) {
    if (bus === 'cqrs') this.bus.publish(new Ordered());
    else this.emitter.emit('ordered');
    if (ending === 'fails') throw new Error('The order was not saved.');
  }
}

describe.each(['event-emitter', 'cqrs'])('a listener of @nestjs/%s', (bus) => {
  let app: INestApplication;
  let clock: ManualClock;
  /** A replica whose clock stands still, so that it renews nothing. */
  let dead: { locks: LockService; calls: IdempotencyService };

  beforeEach(async () => {
    [outcomes, clock] = [[], new ManualClock()];
    const [store, records] = [memoryStore({ clock }), memoryIdempotencyStore({ clock })];
    dead = {
      locks: new LockService({ stores: { default: store }, clock: new ManualClock() }),
      calls: new IdempotencyService({ store: records, clock: new ManualClock() }),
    };
    const module = await Test.createTestingModule({
      imports: [
        DistributedLockModule.forRoot({ store, clock, idempotency: { store: records } }),
        CqrsModule.forRoot(),
        EventEmitterModule.forRoot(),
      ],
      controllers: [Orders],
      providers: [Stock],
    }).compile();
    app = await module.createNestApplication({ logger: false }).init();
    onEvent = () => app.get(LockService).withLock('stock', () => 'reserved');
  });
  afterEach(() => app.close());

  async function outcomeAfter(ending: string): Promise<string[]> {
    await request(app.getHttpServer()).post(`/${bus}/${ending}`);
    await clock.advance(61_000);
    await until('the listener has ended', () => outcomes.length > 0);
    return outcomes;
  }

  it.each([
    ['outlasts a holder once its request has succeeded', 'succeeds', 15_000, 'reserved'],
    ['keeps the short wait if its request has failed', 'fails', 15_000, 'LOCK_TIMEOUT'],
    ['gives up behind a hung holder', 'succeeds', 600_000, 'LOCK_TIMEOUT'],
  ])('%s', async (_, ending, ttlMs, outcome) => {
    await dead.locks.acquire('stock', { ttlMs });
    expect(await outcomeAfter(ending)).toEqual([outcome]);
  });

  it.each([
    ['succeeds', 'reserved'],
    ['fails', 'IDEMPOTENCY_IN_PROGRESS'],
  ])('behind the record of a killed replica, if its request %s, ends as %s', async (ending, outcome) => {
    const options = { onCrash: 'rerun' } as const;
    await new Promise(
      (died) => void dead.calls.runOnce('stock', options, () => new Promise(() => died(true))),
    );
    onEvent = () => app.get(IdempotencyService).runOnce('stock', options, () => 'reserved');
    expect(await outcomeAfter(ending)).toEqual([outcome]);
  });
});
