// Runs the listener of docs/start/patterns.md. `emitAsync()` shows the rejection that `emit()` would leave unhandled.

import type { Type } from '@nestjs/common';
import { EventEmitter2, EventEmitterModule, OnEvent } from '@nestjs/event-emitter';
import { Test } from '@nestjs/testing';
import { DistributedLockModule, Locked, LockService } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { Opened } from '../../support/opened.js';
import { codeBelow, runCode } from './section-code.js';

const OPTIONS = { waitMs: 0, maxHoldMs: 60_000 };

class Meters {
  readonly logger = { error: jest.fn() };
  readonly work = jest.fn(async (_id: string): Promise<void> => undefined);

  @Locked('meter:<id>', OPTIONS)
  async closeMeter(id: string) {
    await this.work(id);
  }
}

class CatchInside extends Meters {
  @OnEvent('rental.ended', { suppressErrors: false })
  @Locked('meter:<event.id>', OPTIONS)
  async onEnded(event: { id: string }) {
    await this.work(event.id).catch(this.logger.error);
  }
}

function recipe(): Type<Meters> {
  const found = jest.fn();
  const method = codeBelow('docs/start/patterns.md', 'A listener');
  runCode(`class Recipe extends Meters { ${method} } found(Recipe);`, { Meters, OnEvent, found });
  return found.mock.calls[0][0];
}

describe('a locked listener with suppressErrors: false', () => {
  const opened = new Opened();

  async function emit(listener: Type<Meters>, lock: string) {
    const clock = new ManualClock();
    const options = {
      store: 'memory:',
      shutdownGraceMs: 0,
      ...(lock === 'lost' && { clock }),
    } as const;
    const app = await Test.createTestingModule({
      imports: [EventEmitterModule.forRoot(), DistributedLockModule.forRoot(options)],
      providers: [listener],
    }).compile();
    app.useLogger(false);
    await app.init();
    opened.atEnd(() => app.close());
    const { work, logger } = app.get(listener);
    if (lock === 'busy') await app.get(LockService).acquire('meter:7');
    if (lock === 'lost') work.mockImplementation(() => clock.advance(2 * OPTIONS.maxHoldMs));
    await app.get(EventEmitter2).emitAsync('rental.ended', { id: '7' });
    return { worked: work.mock.calls.flat(), logged: logger.error.mock.calls.map(([{ code }]) => code) };
  }

  it.each([
    ['free', { worked: ['7'], logged: [] }],
    ['busy', { worked: [], logged: ['LOCK_TIMEOUT'] }],
    ['lost', { worked: ['7'], logged: ['LEASE_LOST'] }],
  ])('resolves with the recipe if its lock is %s', async (lock, expected) => {
    expect(await emit(recipe(), lock)).toEqual(expected);
  });

  it.each([
    ['busy', 'LOCK_TIMEOUT'],
    ['lost', 'LEASE_LOST'],
  ])('rejects with a catch inside if its lock is %s', async (lock, code) => {
    await expect(emit(CatchInside, lock)).rejects.toMatchObject({ code });
  });
});
