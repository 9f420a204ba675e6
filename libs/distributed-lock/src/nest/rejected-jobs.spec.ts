// test/guarantees/messages/busy-locks.matrix.spec.ts puts such jobs back into real queues.
import { ShuttingDownError } from '../core/index.js';
import { Idempotent, Locked } from './index.js';
import { hasRunNothing } from './rejected-jobs.js';

const REJECTION = new ShuttingDownError('The process is shutting down.').withOutcome('not-started');

/** Stands for any wrapper, which may have had an effect before it calls the method. */
const Audited: MethodDecorator = (_, __, descriptor: PropertyDescriptor) => {
  const method = descriptor.value;
  descriptor.value = function (...args: unknown[]) {
    return method.apply(this, args);
  };
};

/** @param decorators from the top down */
function classWith(...decorators: (MethodDecorator | ClassDecorator)[]) {
  class Deposits {
    async process(_id: string) {}
  }
  const { prototype } = Deposits;
  const plain = Object.getOwnPropertyDescriptor(prototype, 'process');
  const decorated = Reflect.decorate(decorators as MethodDecorator[], prototype, 'process', plain);
  Object.defineProperty(prototype, 'process', decorated);
  return Deposits;
}

const goesBack = (host: object) => hasRunNothing({ host, method: 'process' }, REJECTION);
const locked = () => Locked('account:<0>');

describe('a job that a shutdown has rejected', () => {
  it.each([
    ['@Locked', [locked()]],
    ['@Idempotent', [Idempotent()]],
    ['@Locked above a foreign decorator', [locked(), Audited]],
    ['@Locked and an optional key', [locked(), Idempotent({ required: false })]],
  ])('has run nothing if its processor has %s', (_, decorators) => {
    const Deposits = classWith(...decorators);
    expect([new Deposits(), new (class extends Deposits {})()].map(goesBack)).toEqual([true, true]);
  });

  it.each([
    ['no decorator', []],
    ['a foreign decorator above @Locked', [Audited, locked()]],
    ['a foreign decorator above @Idempotent', [Audited, Idempotent()]],
    ['a foreign decorator between two of ours', [Idempotent(), Audited, locked()]],
    ['only an optional key', [Idempotent({ required: false })]],
  ])('may have had an effect if its processor has %s', (_, decorators) => {
    expect(goesBack(new (classWith(...decorators))())).toBe(false);
  });
});
