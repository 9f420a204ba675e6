import { createRequire } from 'node:module';

import { IdempotencyService, memoryIdempotencyStore } from 'nestjs-distributed-lock';

import { oneCall, RULES, UNFINISHED } from '../guarantees/idempotency/steps/one-call.js';

const load = createRequire(import.meta.filename);
const mongoose = load('mongoose');
const HEX = '65f1c2a4b7e8d90123456789';
const UUID = '09190f70-3d30-41e5-8814-0f4df9a59c41';

async function replayOf(result: unknown) {
  const calls = new IdempotencyService({ store: memoryIdempotencyStore(), namespace: 'shop' });
  await calls.runOnce('key', {}, () => result);
  return calls.runOnce<unknown>('key', {}, () => 'ran again').finally(() => calls.close());
}

describe.each([
  ['Mongoose', mongoose.mongo],
  ['the driver', load('mongodb')],
])('a BSON value of %s', (_, bson) => {
  it.each([
    new bson.ObjectId(HEX),
    ...['19.90', '-0.00', '1E+6000', '9999999999999999999999999999999999', 'NaN'].map(
      (text) => new bson.Decimal128(text),
    ),
    new bson.UUID(UUID),
    new bson.UUID(UUID).toBinary(),
    new bson.Binary(Buffer.from([0, 255]), 128),
    new bson.Binary(Buffer.alloc(0)),
    bson.Long.MIN_VALUE,
    bson.Long.MAX_UNSIGNED_VALUE,
    new bson.Timestamp({ t: 2 ** 32 - 1, i: 2 ** 31 }),
    ...[1, -0, NaN].map((number) => new bson.Double(number)),
    new bson.Int32(-7),
    new bson.BSONRegExp('^a', 'ix'),
    new bson.BSONSymbol('a'),
    new bson.Code('a'),
    new bson.Code('a', { a: [new bson.Int32(1)] }),
    new bson.DBRef('orders', new bson.ObjectId(HEX), 'shop', { at: new Date(5) }),
    new bson.MinKey(),
    new bson.MaxKey(),
  ])('is replayed with its class and its bytes: %o', async (value) => {
    const result = { value, again: [value] };
    const replay = await replayOf(result);
    expect(replay).toStrictEqual(result);
    expect(bson.BSON.serialize(replay)).toEqual(bson.BSON.serialize(result));
  });

  it('is replayed without the unused end of its buffer', async () => {
    const binary = new bson.Binary();
    binary.put(7);
    expect(JSON.stringify(await replayOf(binary))).toBe(JSON.stringify(binary));
  });

  it('is not replayed as its base class', async () => {
    class Price extends bson.Double {}
    await expect(replayOf(Reflect.construct(Price, [1]))).rejects.toMatchObject({
      code: 'IDEMPOTENCY_RESULT_OMITTED',
    });
  });

  it('is the result of a step in a rerun', async () => {
    const { run } = oneCall();
    const amount = new bson.Decimal128('19.90');
    const [request, seen] = [jest.fn(() => ({ amount })), [] as unknown[]];
    const pay = () =>
      run(async ({ step }) => {
        if (seen.push((await step('charge', { amount }, request, RULES)).amount) === 1)
          throw new Error('down');
      });
    expect(await pay()).toBe(UNFINISHED);
    await pay();
    expect([seen, request.mock.calls.length]).toStrictEqual([[amount, amount], 1]);
  });
});

it('replays the toObject() of a Mongoose document', async () => {
  const schema = new mongoose.Schema(
    {
      total: 'Decimal128',
      reference: 'UUID',
      scan: Buffer,
      rate: 'Double',
      fees: { type: Map, of: 'Decimal128' },
    },
    { autoIndex: false, autoCreate: false },
  );
  const Receipt = new mongoose.Mongoose().model('Receipt', schema);
  const result = new Receipt({
    total: '19.90',
    reference: UUID,
    scan: 'abc',
    rate: 1,
    fees: { card: '0.30' },
  }).toObject();
  expect(await replayOf(result)).toStrictEqual(result);
});
