import { compileFunction } from 'node:vm';

import { LockService } from '../../../locks/index.js';
import { memoryStore } from '../../../stores/memory/index.js';
import { CallSite, CAPTURES_PER_PLACE } from '../../../fences/index.js';

const sites = (entity: string, length: number, operation = 'read'): CallSite[] =>
  Array.from({ length }, () => new CallSite({ operation, entity }));

/** Each capture restores the limit that it has raised. */
function capturesIn(work: () => unknown): number {
  const original = Object.getOwnPropertyDescriptor(Error, 'stackTraceLimit') as PropertyDescriptor;
  let captures = 0;
  Object.defineProperty(Error, 'stackTraceLimit', {
    configurable: true,
    get: () => original.value,
    set: (limit) => void (captures += Number(limit === original.value)),
  });
  try {
    work();
  } finally {
    Object.defineProperty(Error, 'stackTraceLimit', original);
  }
  return captures;
}

const MANY = 5 * CAPTURES_PER_PLACE;
const isNamed = ({ text }: CallSite): boolean => !text.includes('later report');

describe('Stack capture', () => {
  it('has a budget for each entity and operation, and another one under locks', async () => {
    const locks = new LockService({ stores: { default: memoryStore() } });
    const counts = [
      capturesIn(() => sites('Invoice', MANY)),
      capturesIn(() => sites('Invoice', MANY)),
      capturesIn(() => sites('Invoice', MANY, 'save()')),
      capturesIn(() => sites('Account', MANY)),
      await locks.withLock('invoice:1', () => capturesIn(() => sites('Invoice', MANY))),
    ];
    await locks.close();
    expect(counts).toEqual([1_000, 0, 1_000, 1_000, 1_000]);
  });

  it('resumes after a report, only at that place, and stops again', () => {
    capturesIn(() => [sites('Order', MANY), sites('Customer', MANY)]);
    expect(sites('Order', 1).map(isNamed)).toEqual([false]);
    expect(sites('Order', 1).map(isNamed)).toEqual([true]);
    expect(['Order', 'Customer'].map((entity) => capturesIn(() => sites(entity, MANY)))).toEqual([1_000, 0]);
  });

  it('lasts longer each time that it has missed a rare violation', () => {
    const round = (): number => {
      const captures = capturesIn(() => sites('Refund', MANY));
      expect(sites('Refund', 1).map(isNamed)).toEqual([false]);
      return captures;
    };
    expect([round(), round(), round(), round()]).toEqual([1_000, 1_000, 2_000, 4_000]);
  });

  it('is refilled once for several reports that it has missed together', () => {
    const missed = sites('Booking', CAPTURES_PER_PLACE + 3).slice(-3);
    expect(missed.map(isNamed)).toEqual([false, false, false]);
    expect(capturesIn(() => sites('Booking', MANY))).toBe(1_000);
  });

  it('is not needed to report a write that is still running', () => {
    capturesIn(() => sites('Payment', MANY, 'save()'));
    expect(sites('Payment', 1, 'save()').map(isNamed)).toEqual([true]);
  });
});

describe("A call site under the application's own stack formatter", () => {
  const original = Error.prepareStackTrace;
  const pay = compileFunction('return (function pay() { return capture(); })()', ['capture'], {
    filename: '/app/dist/billing.js',
  }) as (capture: () => CallSite) => CallSite;

  afterEach(() => void (Error.prepareStackTrace = original));

  it('has the location that a source map gives', () => {
    Error.prepareStackTrace = (error, frames) =>
      [error.name, ...frames.map(() => '    at mapped (/app/src/billing.ts:40:7)')].join('\n');
    expect(pay(() => new CallSite()).text).toMatch(/^pay \(\/app\/src\/billing\.ts:40\)/);
  });

  it('has the location in the loaded file if the formatter prints no frames', () => {
    Error.prepareStackTrace = (error) => JSON.stringify({ name: error.name });
    expect(pay(() => new CallSite()).text).toMatch(/^pay \(\/app\/dist\/billing\.js:1\)/);
  });
});
