import { errorLine } from './error-line.js';
import { unfinished, withAdviceFor } from './idempotency-errors.js';

const errors = (length: number, textOf: (index: number) => string) =>
  Array.from({ length }, (_, index) => new Error(textOf(index)));
const declined = new Error('card declined');
const outages = errors(20, () => 'Bad Gateway');
const cyclic = new AggregateError([declined]);
cyclic.errors.push(cyclic);

describe('the line of an AggregateError', () => {
  it.each([
    ['counts each kind', [declined, ...outages], '21 errors: 20 × Bad Gateway, 1 × card declined'],
    [
      'counts nested errors',
      [declined, new AggregateError(outages)],
      '21 errors: 20 × Bad Gateway, 1 × card declined',
    ],
    ['names a single error', [declined], '1 error: card declined'],
    ['keeps a few statuses apart', errors(2, (i) => `HTTP 50${i}`), '2 errors: 1 × HTTP 500, 1 × HTTP 501'],
    [
      'groups texts that differ in an id',
      [...errors(9, (i) => `cus_${i} timed out`), declined],
      '10 errors: 9 × e.g. cus_0 timed out, 1 × card declined',
    ],
    ['counts the kinds that it omits', [...'abcdeff'], '7 errors: 2 × f, 1 × a, 1 × b, 1 × c, and 2 more'],
    [
      'survives a value without text',
      [Object.create(null), null],
      '2 errors: 1 × a value that has no text, 1 × null',
    ],
    [
      'ends at a cycle',
      [cyclic],
      '2 errors: 1 × card declined, 1 × AggregateError, caused by Error: card declined',
    ],
    ['is its name if it is empty', [], 'AggregateError'],
  ])('%s', (_, members, line) => {
    expect(errorLine(new AggregateError(members))).toBe(line);
  });

  it('follows the text of an error that wraps it', () => {
    expect(errorLine(new Error('billing failed', { cause: new AggregateError(outages) }))).toBe(
      'Error: billing failed, caused by 20 errors: 20 × Bad Gateway',
    );
  });

  it('has room for all its counts', () => {
    const line = errorLine(
      new AggregateError(
        errors(1_000, (i) => `${i} ${'abcde'.charAt(i % 5).repeat(900)}`),
        'x'.repeat(900),
      ),
    );
    expect(line).toMatch(/1000 errors: (200 × [^,]*, ){4}and 200 more$/);
    expect(line.length).toBeLessThanOrEqual(500);
  });
});

it.each(['order:1', 'a is unfinished: b'])('gives only the reason why the call "%s" is unfinished', (key) => {
  const call = { identity: { key }, options: { leaseMs: 1 }, store: { kind: 'memory' }, emit() {} };
  const error = unfinished(call, 'its step has failed');
  const advised = withAdviceFor(call, { reason: 'unknown-step', step: 'charge' }, error);
  expect(String(advised)).toContain('Ask the provider');
  expect([error, advised].map(errorLine)).toEqual(['its step has failed', 'its step has failed']);
});
