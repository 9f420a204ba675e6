import { ManualClock } from '../../../test/lock-bench.js';
import { after, connectionRefused } from '../../../test/scripted-store.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';
import type { IdempotencyServiceOptions } from '../service-options.js';
import type { Attempt } from '../options/idempotency-options.js';
import { SentResponseStore, UnstoredResult } from './results.js';

function setUp(options: Partial<IdempotencyServiceOptions> = {}, claimsAtOnce?: number) {
  const clock = new ManualClock();
  const store = Object.assign(memoryIdempotencyStore({ clock }), { claimsAtOnce });
  return { clock, store, calls: new IdempotencyService({ store, clock, ...options }) };
}

describe('a result is returned, but not stored,', () => {
  const withNul = { encrypt: (text: string) => `\0${text}`, decrypt: (text: string) => text.slice(1) };

  it.each<[string, Partial<IdempotencyServiceOptions>, string]>([
    ['if only its characters fit, and not its bytes', { defaults: { maxResultBytes: 100 } }, '152 bytes'],
    ['if its ciphertext has a character that PostgreSQL rejects', { encryption: withNul }, 'Return base64'],
  ])('%s', async (_, options, reason) => {
    const { calls } = setUp(options);
    const reasons: string[] = [];
    calls.subscribe((event) => void (event.type === 'result-omitted' && reasons.push(String(event.cause))));
    const pay = () => calls.runOnce('k', {}, () => '€'.repeat(50));
    expect(await pay()).toBe('€'.repeat(50));
    await expect(pay()).rejects.toMatchObject({ code: 'IDEMPOTENCY_RESULT_OMITTED' });
    expect(reasons).toEqual([expect.stringContaining(reason)]);
  });
});

it('a response that must not be stored is reported with its reason, and a retry is told that it is missing', async () => {
  const { calls } = setUp();
  const reasons: string[] = [];
  calls.subscribe((event) => void (event.type === 'result-omitted' && reasons.push(String(event.cause))));
  const download = () => calls.runOnce('k', {}, () => new UnstoredResult('it is a stream'));
  await download();
  await expect(download()).rejects.toMatchObject({ cause: { message: 'the result was not stored' } });
  expect(reasons).toEqual(['TypeError: it is a stream']);
});

it('a final error that cannot be stored frees the record, as another error does', async () => {
  const { calls } = setUp({ defaults: { maxResultBytes: 10 } });
  const options = { finalErrors: { describe: String, revive: () => new Error('replayed') } };
  const decline = () => Promise.reject(new Error('the card was declined'));
  await expect(calls.runOnce('k', options, decline)).rejects.toThrow('declined');
  expect(await calls.runOnce('k', options, ({ attempt, takenOver }) => [attempt, takenOver])).toEqual([
    2,
    false,
  ]);
});

it('a replica without encryption says why it cannot replay an encrypted result', async () => {
  const encryption = { encrypt: (text: string) => btoa(text), decrypt: (text: string) => atob(text) };
  const { calls, store, clock } = setUp({ encryption });
  await calls.runOnce('k', {}, () => 'paid');
  await expect(
    new IdempotencyService({ store, clock }).runOnce('k', {}, () => 'again'),
  ).rejects.toMatchObject({
    code: 'IDEMPOTENCY_RESULT_OMITTED',
    message: expect.stringContaining('no encryption is configured here') as string,
  });
});

it('a replica says why it cannot replay a result if decrypt() returns a Buffer', async () => {
  const decrypt = (text: string) => Buffer.from(text, 'base64') as unknown as string;
  const { calls } = setUp({ encryption: { encrypt: (text: string) => btoa(text), decrypt } });
  await calls.runOnce('k', {}, () => 'paid');
  await expect(calls.runOnce('k', {}, () => 'again')).rejects.toMatchObject({
    code: 'IDEMPOTENCY_RESULT_OMITTED',
    cause: { message: 'decrypt() returned no text' },
  });
});

it('a replica says why it cannot replay a result in the format of a later release', async () => {
  const { calls, store } = setUp();
  const settle = store.settle.bind(store);
  const result = { outcome: 'value', codec: 'typed-json/2', body: '"paid"' } as const;
  jest
    .spyOn(store, 'settle')
    .mockImplementationOnce((id, ownerId, _, timeoutMs) =>
      settle(id, ownerId, { kind: 'done', result, keepMs: 60_000 }, timeoutMs),
    );
  await calls.runOnce('k', {}, () => 'paid');
  await expect(calls.runOnce('k', {}, () => 'again')).rejects.toThrow('written as "typed-json/2"');
});

describe('the response that replaces a result', () => {
  async function completed(claimsAtOnce?: number) {
    const bench = setUp({}, claimsAtOnce);
    const { calls, store } = bench;
    const responses = new SentResponseStore({}, calls.resender);
    let owner!: Attempt;
    await calls.runOnce('k', {}, (attempt) => ((owner = attempt), 'result'));
    const forward = store.settle.bind(store);
    return {
      ...bench,
      forward,
      settle: jest.spyOn(store, 'settle'),
      put: (keepsTrying = false) =>
        responses.put(owner, undefined, 'value', 'response', undefined, keepsTrying),
      replay: () => calls.runOnce('k', {}, () => 'again'),
    };
  }

  it('is rejected if the record is gone', async () => {
    const { calls, put } = await completed();
    await calls.forget('k');
    await expect(put()).rejects.toThrow('is gone');
  });

  it.each([
    [true, 'response'],
    [false, 'result'],
  ])('is sent again after a failure only on request (%s)', async (keepsTrying, replayed) => {
    const { clock, settle, put, replay } = await completed();
    settle.mockImplementationOnce(connectionRefused);
    await expect(put(keepsTrying)).rejects.toThrow('connection refused');
    await clock.advance(5_000);
    expect(await replay()).toBe(replayed);
  });

  it.each([
    [1, undefined, 'response'],
    [5, 'ResponseTimeoutError', 'result'],
  ])('waits behind %i slow writes, but is dropped after two seconds', async (count, error, replayed) => {
    const { clock, calls, settle, forward, put, replay } = await completed(1);
    settle.mockImplementation((...args) => after(clock, 600, () => forward(...args)));
    for (let i = 0; i < count; i += 1) void calls.runOnce(`other:${i}`, {}, () => i);
    await clock.advance(0);
    const putting = put().catch((failure: Error) => failure.constructor.name);
    await clock.advance(10_000);
    expect([await putting, await replay()]).toEqual([error, replayed]);
  });

  it('is not sent again while a thousand other writes wait for the store', async () => {
    const { clock, calls, settle, forward, put, replay } = await completed();
    settle.mockImplementation(connectionRefused);
    for (let i = 0; i < 1_000; i += 1) void calls.runOnce(`other:${i}`, {}, () => i);
    await clock.advance(0);
    await expect(put(true)).rejects.toThrow('connection refused');
    settle.mockImplementation(forward);
    await clock.advance(5_000);
    expect(await replay()).toBe('result');
  });
});
