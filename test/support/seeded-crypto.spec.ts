import { execFile, execFileSync } from 'node:child_process';
import { createCipheriv, createHash, randomBytes, randomInt, randomUUID } from 'node:crypto';
import { join } from 'node:path';
import { promisify } from 'node:util';

import { newOwnerId } from '../../libs/distributed-lock/test/id-internals.js';
import { SEED } from './seed.js';

const PRINT_IDS = ['run-typescript.mjs', 'print-ids.ts'].map((file) => join(__dirname, 'processes', file));

/** Unlike an asynchronous start, this passes the seed on unchanged. */
const idsWith = (seed: string) =>
  execFileSync(process.execPath, PRINT_IDS, { env: { ...process.env, PROCESS_SEED: seed } }).toString();

describe('SEED', () => {
  it('decides the ids of a test, with its file and title', () => {
    const name = `${SEED} test/support/seeded-crypto.spec.ts\n${expect.getState().currentTestName}`;
    const cipher = createCipheriv(
      'aes-256-ctr',
      createHash('sha256').update(name).digest(),
      Buffer.alloc(16),
    );
    const next = (size: number) => cipher.update(Buffer.alloc(size));

    expect(newOwnerId()).toBe(next(16).toString('hex'));
    expect(randomUUID().slice(0, 8)).toBe(next(16).toString('hex', 0, 4));
    expect(randomBytes(3)).toEqual(next(3));
    expect(randomInt(5, 105)).toBe(5 + (next(6).readUIntBE(0, 6) % 100));
  });

  const drawn = new Set<string>();
  it.each([1, 2])('gives tests with one title different ids', (count) => {
    expect(drawn.add(newOwnerId()).size).toBe(count);
  });

  it('decides the ids of a child process', () => {
    expect(idsWith(`${process.pid}:a`)).toBe(idsWith(`${process.pid}:a`));
  });

  it('gives each child process its own ids', async () => {
    const idOfChild = async () =>
      (await promisify(execFile)(process.execPath, PRINT_IDS)).stdout.split(' ')[0];
    expect(await idOfChild()).not.toBe(await idOfChild());
  });

  it('does not reach processes that have only inherited a seed', () => {
    const [one, other] = [1, 2].map(() => idsWith(`${process.ppid}:a`).split(' ')[0]);
    expect(one).not.toBe(other);
  });
});
