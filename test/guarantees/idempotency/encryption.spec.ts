import { createCipheriv, createDecipheriv, randomBytes } from 'node:crypto';
import { inspect } from 'node:util';

import {
  aesGcmEncryption,
  type Attempt,
  IdempotencyService,
  type ResultEncryption,
} from 'nestjs-distributed-lock';
import { sqlDatabase, sqlIdempotencyStore } from 'nestjs-distributed-lock/sql';
import type { DataSource } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';

const OLD = Buffer.alloc(32, 'old key').toString('base64');
const NEW = Buffer.alloc(32, 'new key').toString('base64');
const UNREADABLE = /no key of aesGcmEncryption\(\).*changed.*added to the list/;

/** What applications have copied from the manual of release 1.0. */
const RECIPE: ResultEncryption = {
  encrypt(text, recordId) {
    const iv = randomBytes(12);
    const cipher = createCipheriv('aes-256-gcm', Buffer.from(OLD, 'base64'), iv);
    cipher.setAAD(Buffer.from(recordId));
    const body = Buffer.concat([cipher.update(text), cipher.final()]);
    return Buffer.concat([iv, cipher.getAuthTag(), body]).toString('base64');
  },
  decrypt(text, recordId) {
    const bytes = Buffer.from(text, 'base64');
    const decipher = createDecipheriv('aes-256-gcm', Buffer.from(OLD, 'base64'), bytes.subarray(0, 12));
    decipher.setAAD(Buffer.from(recordId)).setAuthTag(bytes.subarray(12, 28));
    return Buffer.concat([decipher.update(bytes.subarray(28)), decipher.final()]).toString();
  },
};

describe('aesGcmEncryption()', () => {
  it.each([
    ['at least one key', undefined],
    ['at least one key', []],
    ['needs an array', OLD],
    ['needs an array', { keys: [OLD] }],
    ['key 2 of its list: it is missing', [OLD, undefined]],
    ['key 1 of its list: it is missing', ['']],
    ['has 15 bytes', [OLD.slice(0, 20)]],
    ['has 44 bytes', [Buffer.from(OLD)]],
    ['neither one base64 text', [`${OLD},${NEW}`]],
  ])('says "%s", and shows no key', async (problem, keys) => {
    const error = await (async () => aesGcmEncryption(keys as never))().catch((thrown: unknown) => thrown);
    expect(error).toMatchObject({ code: 'LOCK_CONFIG_INVALID', message: expect.stringContaining(problem) });
    expect(inspect(error)).not.toContain(OLD.slice(0, 8));
  });

  it('takes a Buffer or padded text, and never repeats a ciphertext', async () => {
    const encryption = aesGcmEncryption([Buffer.from(OLD, 'base64')]);
    const text = await encryption.encrypt('5 €', 'id');
    expect(encryption.encrypt('5 €', 'id')).not.toBe(text);
    expect(aesGcmEncryption([` ${OLD}\n`]).decrypt(text, 'id')).toBe('5 €');
  });

  it('rejects each changed byte, each shortened text, and the text of another record', async () => {
    const encryption = aesGcmEncryption([NEW, OLD]);
    const bytes = Buffer.from(await encryption.encrypt('paid', 'id'), 'base64');
    expect(() => encryption.decrypt(bytes.toString('base64'), 'other')).toThrow(UNREADABLE);
    for (const [index, byte] of bytes.entries())
      for (const spoiled of [bytes.subarray(0, index), Buffer.from(bytes).fill(byte ^ 1, index, index + 1)])
        expect(() => encryption.decrypt(spoiled.toString('base64'), 'id')).toThrow(UNREADABLE);
  });
});

describeOnDatabases(['postgres'], 'encrypted records', (start) => {
  let database: TestDatabase;
  let admin: DataSource;
  const replicas: IdempotencyService[] = [];
  const charge = jest.fn((key: string) => `card of ${key}`);

  beforeAll(async () => {
    database = await start();
    admin = await database.connect();
  });
  afterEach(async () => {
    charge.mockClear();
    for (const one of replicas.splice(0)) await one.close({ graceMs: 0 });
  });
  afterAll(() => admin.destroy().then(() => database.stop()));

  async function replica(encryption: ResultEncryption) {
    const store = sqlIdempotencyStore({ database: sqlDatabase(database.place, { createTables: true }) });
    const calls = new IdempotencyService({ store, encryption, namespace: 'shop' });
    replicas.push(calls);
    await calls.open();
    return calls;
  }

  const pay = (calls: IdempotencyService, key: string, isInterrupted = false) =>
    calls.runOnce(key, {}, async (attempt: Attempt) => {
      const card = await attempt.step('charge', key, (input) => charge(input), {
        onUnknown: 'rerun',
        keyTtlMs: Infinity,
      });
      if (isInterrupted) throw new Error('interrupted');
      return card;
    });
  const interrupt = (calls: IdempotencyService, key: string) =>
    expect(pay(calls, key, true)).rejects.toThrow(/interrupted|unfinished/i);

  it('are replayed and continued by two replicas, from the recipe through a rotation', async () => {
    const running = [await replica(RECIPE), await replica(RECIPE)];
    const paid: string[] = [];
    for (const keys of [[OLD], [OLD, NEW], [NEW, OLD]])
      for (const replaced of [0, 1]) {
        running[replaced] = await replica(aesGcmEncryption(keys));
        for (const [first, second] of [running, [...running].reverse()]) {
          const key = `payment:${paid.length}`;
          await interrupt(first!, key);
          await pay(second!, key);
          paid.push(key);
        }
        for (const calls of running)
          for (const key of paid) expect(await pay(calls, key)).toBe(`card of ${key}`);
      }
    expect(await pay(await replica(aesGcmEncryption([NEW])), 'payment:11')).toBe('card of payment:11');
    expect(charge.mock.calls.flat()).toEqual(paid);
    expect(JSON.stringify(await admin.query('SELECT * FROM idempotency_record'))).not.toContain('card of');
  });

  it('run nothing while their key is gone, and are read again once it is added', async () => {
    const old = await replica(aesGcmEncryption([OLD]));
    await pay(old, 'done');
    await interrupt(old, 'open');
    const [hasty, mended] = [
      await replica(aesGcmEncryption([NEW])),
      await replica(aesGcmEncryption([NEW, OLD])),
    ];
    for (const [key, code] of Object.entries({
      done: 'IDEMPOTENCY_RESULT_OMITTED',
      open: 'IDEMPOTENCY_UNFINISHED',
    })) {
      await expect(pay(hasty, key)).rejects.toMatchObject({
        code,
        cause: { message: expect.stringMatching(UNREADABLE) },
      });
      expect(await pay(mended, key)).toBe(`card of ${key}`);
    }
    expect(charge).toHaveBeenCalledTimes(2);
  });

  it('run nothing after they were changed', async () => {
    const calls = await replica(aesGcmEncryption([OLD]));
    await pay(calls, 'changed');
    await admin.query("UPDATE idempotency_record SET body = 'AAAA' || body");
    await expect(pay(calls, 'changed')).rejects.toMatchObject({
      code: 'IDEMPOTENCY_RESULT_OMITTED',
      message: expect.stringMatching(UNREADABLE),
    });
    expect(charge).toHaveBeenCalledTimes(1);
  });
});
