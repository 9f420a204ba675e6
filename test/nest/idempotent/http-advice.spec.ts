// Mistakes in an idempotent route: what the library reports, and that its advice gives a safe result.
import { setImmediate as nextIteration } from 'node:timers/promises';

import { ConflictException, Controller, Injectable, Post } from '@nestjs/common';
import { Idempotent, Locked, type IdempotentOptions } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { HttpApp } from './http-adapters.js';

let app: HttpApp;
let effects: string[];
let log: string[];
/** Each test has its own route, because a route gets each warning only once. */
let routes = 0;

@Injectable()
class Invoices {
  @Locked('invoice', { waitMs: 0 })
  async settle() {
    effects.push('settled');
  }

  @Locked('mail')
  async mail() {
    effects.push('mailed');
  }

  @Idempotent('mail-once')
  async mailOnce() {
    effects.push('mailed');
  }
}

async function start(options: IdempotentOptions, work: (invoices: Invoices) => Promise<unknown>) {
  routes += 1;
  @Controller()
  class Routes {
    constructor(private readonly invoices: Invoices) {}

    @Post(`pay${routes}`)
    @Idempotent({ caller: 'anybody', onlyDelegates: true, ...options })
    async pay() {
      await work(this.invoices);
    }
  }
  app = await HttpApp.start('Express', { controllers: [Routes], providers: [Invoices] });
  [effects, log] = [[], []];
  const note = (line: string) => log.push(line);
  app.nest.useLogger({ log: () => undefined, warn: note, error: note });
}

const post = async () => (await app.send(`/pay${routes}`, { key: 'k' })).status;

afterEach(async () => {
  await LockTesting.reset();
  await app.close();
});

describe('a route with onlyDelegates and a busy lock', () => {
  it.each(['mail', 'mailOnce'] as const)('is reported if a parallel branch calls %s later', async (name) => {
    let resume!: () => void;
    let branch!: Promise<void>;
    await start({}, (invoices) => {
      branch = new Promise<void>((resolve) => (resume = resolve)).then(() => invoices[name]());
      return Promise.all([invoices.settle(), branch]);
    });
    await LockTesting.holdElsewhere('invoice');
    expect([await post(), log]).toEqual([423, []]);
    resume();
    await branch;
    expect(log).toEqual([
      expect.stringMatching(/^\[CALL_AFTER_NOT_STARTED\].*POST \/pay.*one after another/),
    ]);
  });

  it('has no effect before its retry if it awaits one call after another', async () => {
    await start({}, async (invoices) => [
      await invoices.settle(),
      await nextIteration(),
      await invoices.mail(),
    ]);
    const release = await LockTesting.holdElsewhere('invoice');
    expect([await post(), effects]).toEqual([423, []]);
    await release();
    expect([await post(), effects, log]).toEqual([201, ['settled', 'mailed'], []]);
  });

  it.each([true, false])('warns of a stored 409 if the busy lock is its cause: %s', async (hasCause) => {
    await start({}, (invoices) =>
      invoices
        .settle()
        .catch((cause) => Promise.reject(new ConflictException('busy', hasCause ? { cause } : {}))),
    );
    const release = await LockTesting.holdElsewhere('invoice');
    expect(await post()).toBe(409);
    await release();
    expect(await post()).toBe(409);
    const warning = expect.stringMatching(/^\[ERROR_STORED\].*busy.*propagate/);
    expect(log).toEqual(hasCause ? [warning] : []);
  });
});

describe('a caller function that returns no id', () => {
  it.each<[string, () => unknown, RegExp]>([
    ['undefined', () => undefined, /returned undefined\b.*field that your guard sets/],
    ['an empty string', () => '', /returned an empty string/],
    ['an object', () => ({ token: 'secret' }), /returned an object.*string or a number/],
    ['a promise', async () => 1, /returned a promise.*synchronous/],
    ['a rejected promise', () => Promise.reject(new Error('no user')), /returned a promise/],
  ])('is told that it returned %s', async (_, caller, message) => {
    await start({ caller: caller as never }, (invoices) => invoices.settle());
    expect([await post(), effects]).toEqual([500, []]);
    expect(log.join()).toMatch(message);
    expect(log.join()).not.toMatch(/request\.user\.id|secret/);
  });
});
