// Release 0.7 knows no BSON value but ObjectId. This version reads its records.
import { createRequire } from 'node:module';
import { join } from 'node:path';

import * as present from 'nestjs-distributed-lock';

import { sourcesOf } from './releases.js';

const { Binary, Decimal128, Long, ObjectId, UUID } = createRequire(import.meta.filename)('mongoose').mongo;
const id = new ObjectId('65f1c2a4b7e8d90123456789');
const amount = new Decimal128('19.90');

describe('BSON values that release 0.7 has stored', () => {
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

  it('are replayed', async () => {
    await older.runOnce('old', {}, () => id);
    expect(await newer.runOnce('old', {}, () => 0)).toStrictEqual(id);
  });
});
