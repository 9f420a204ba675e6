// Release 0.7 knows no BSON value but ObjectId. Its replicas share records with this version.
import { createRequire } from 'node:module';
import { join } from 'node:path';

import * as present from 'nestjs-distributed-lock';

import { sourcesOf } from './releases.js';

const { Binary, Decimal128, Long, ObjectId, UUID } = createRequire(import.meta.filename)('mongoose').mongo;
const id = new ObjectId('65f1c2a4b7e8d90123456789');
const amount = new Decimal128('19.90');

describe('BSON values, beside release 0.7', () => {
  let released: typeof present, older: present.IdempotencyService, newer: present.IdempotencyService;
  beforeAll(async () => {
    released = await import(join(sourcesOf('0.7'), 'libs/distributed-lock/src/idempotency/index.ts'));
    const options = { store: present.memoryIdempotencyStore(), namespace: 'shop' };
    [older, newer] = [new released.IdempotencyService(options), new present.IdempotencyService(options)];
  });
  afterAll(() => Promise.all([older.close(), newer.close()]));

  it('have the same fingerprint', () => {
    const data = [id, amount, new UUID('0'.repeat(32)), new Binary(Buffer.from('a')), Long.MIN_VALUE];
    expect(present.fingerprintOf(data)).toBe(released.fingerprintOf(data));
  });

  it('replays an ObjectId in both directions', async () => {
    await older.runOnce('old', {}, () => id);
    await newer.runOnce('new', {}, () => id);
    expect([await newer.runOnce('old', {}, () => 0), await older.runOnce('new', {}, () => 0)]).toStrictEqual([
      id,
      id,
    ]);
  });

  it('does not run a call again on 0.7, which cannot read its result', async () => {
    const work = jest.fn(() => amount);
    await newer.runOnce('result', {}, work);
    await expect(older.runOnce('result', {}, work)).rejects.toMatchObject({
      code: 'IDEMPOTENCY_RESULT_OMITTED',
    });
    expect(work).toHaveBeenCalledTimes(1);
  });

  it('leaves a call unfinished on 0.7, which cannot read its step, and finishes it here', async () => {
    const request = jest.fn(() => amount);
    const book = jest.fn(async (charged: unknown) => charged).mockRejectedValueOnce(new Error('down'));
    const pay = (replica: present.IdempotencyService) =>
      replica.runOnce('steps', {}, async ({ step }) =>
        book(await step('charge', {}, request, { onUnknown: 'reject' })),
      );
    for (const replica of [newer, older])
      await expect(pay(replica)).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
    expect([await pay(newer), request.mock.calls.length]).toStrictEqual([amount, 1]);
  });
});
