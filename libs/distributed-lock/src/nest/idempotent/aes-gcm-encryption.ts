// The built-in value of the option `idempotency.encryption`. A stored text is the base64 of the nonce, the tag and the
// ciphertext. It names no key, so decryption tries each one, and the tag shows which is right.

import { createCipheriv, createDecipheriv, createSecretKey, type KeyObject, randomBytes } from 'node:crypto';
import { types } from 'node:util';

import { LockConfigInvalidError } from '../../core/index.js';
import type { ResultEncryption } from '../../idempotency/index.js';

const CIPHER = 'aes-256-gcm';
const KEY_BYTES = 32;
const NONCE_BYTES = 12;
const TAG_BYTES = 16;
/** Node.js would skip other characters, and ignore a second key that follows the padding of the first. */
const BASE64 = /^[\w+/-]+=*$/;

/**
 * Returns the option `idempotency.encryption`, with AES-256-GCM. The first key encrypts, and all keys decrypt.
 *
 * To rotate, deploy `[old, new]` to all replicas, and only then `[new, old]`. Remove the old key when its records have
 * expired and its calls have finished.
 *
 * @param keys each has 32 random bytes, as a `Buffer` or in base64, such as the output of `openssl rand -base64 32`
 *
 * @example
 * const encryption = aesGcmEncryption(process.env.RESULT_KEYS?.split(','));
 * DistributedLockModule.forRoot({ store: process.env.LOCK_STORE, idempotency: { encryption } });
 *
 * @throws {LockConfigInvalidError} a key is missing, or does not have 32 bytes
 */
export function aesGcmEncryption(
  keys: readonly (string | Uint8Array | undefined)[] | undefined,
): ResultEncryption {
  const secrets = Array.isArray(keys) ? Array.from(keys, secretOf) : [];
  const [first] = secrets;
  if (!first)
    throw invalid(
      'needs an array with at least one key. If it comes from an environment variable, check that this is set',
    );
  return {
    encrypt(text, recordId): string {
      const nonce = randomBytes(NONCE_BYTES);
      const cipher = createCipheriv(CIPHER, first, nonce).setAAD(Buffer.from(recordId));
      const body = Buffer.concat([cipher.update(text), cipher.final()]);
      return Buffer.concat([nonce, cipher.getAuthTag(), body]).toString('base64');
    },
    decrypt(text, recordId): string {
      const bytes = Buffer.from(text, 'base64');
      for (const secret of secrets) {
        const decrypted = tryDecrypt(secret, bytes, recordId);
        if (decrypted !== undefined) return decrypted;
      }
      // The callers put this into a sentence of their own.
      throw new Error(
        'no key of aesGcmEncryption() decrypts the record. Either it was changed, or its key must be added to the list',
      );
    },
  };
}

function tryDecrypt(secret: KeyObject, bytes: Buffer, recordId: string): string | undefined {
  const bodyStart = NONCE_BYTES + TAG_BYTES;
  if (bytes.length < bodyStart) return undefined;
  const decipher = createDecipheriv(CIPHER, secret, bytes.subarray(0, NONCE_BYTES), {
    authTagLength: TAG_BYTES,
  });
  decipher.setAAD(Buffer.from(recordId)).setAuthTag(bytes.subarray(NONCE_BYTES, bodyStart));
  try {
    return Buffer.concat([decipher.update(bytes.subarray(bodyStart)), decipher.final()]).toString();
  } catch {
    return undefined; // The tag does not match this key.
  }
}

/** Its errors name a key only by its position. */
function secretOf(given: unknown, index: number): KeyObject {
  const subject = `cannot use key ${index + 1} of its list`;
  const key = typeof given === 'string' ? given.trim() : given;
  if (key === undefined || key === null || key === '') throw invalid(`${subject}: it is missing`);
  const bytes = typeof key === 'string' && BASE64.test(key) ? Buffer.from(key, 'base64') : key;
  if (!types.isUint8Array(bytes)) throw invalid(`${subject}: it is neither one base64 text nor a Buffer`);
  if (bytes.length !== KEY_BYTES)
    throw invalid(`${subject}: it has ${bytes.length} bytes instead of ${KEY_BYTES}`);
  return createSecretKey(bytes);
}

function invalid(problem: string): LockConfigInvalidError {
  return new LockConfigInvalidError(
    `aesGcmEncryption() ${problem}. A new key is made with: openssl rand -base64 32`,
  );
}
