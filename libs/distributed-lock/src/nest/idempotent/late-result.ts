// Encrypts the entity that a handler returned after an interceptor had responded with a timeout, so that
// stored-response.ts can store it.
//
// No serializer has seen the entity, so its hidden fields are unknown. It is therefore encrypted with the idempotency
// key, which the retry has and the record does not. The first replay passes the serializer, and its response replaces
// the entity in the record. A business key can be guessed, so its entity is stored only with the option `encryption`.

import { createCipheriv, createDecipheriv, createHmac, randomBytes } from 'node:crypto';

import { exactKey, type KeyInput } from '../../core/index.js';
import {
  fromTypedJson,
  toTypedJson,
  type Attempt,
  type KnownClasses,
  type ResultClasses,
} from '../../idempotency/index.js';

const CIPHER = 'aes-256-gcm';
const NONCE_BYTES = 12;
const TAG_BYTES = 16;

/** The encrypted result, as the record stores it. */
export class LateResult {
  /**
   * @param ciphertext nonce, authentication tag and data
   * @param reader the only user who gets a replay: see `readerOf()`
   * @param owner lets the replay replace this result
   */
  constructor(
    readonly ciphertext: Buffer,
    readonly reader: string,
    readonly owner: RecordOwner,
  ) {}
}

interface RecordOwner {
  readonly id: string;
  readonly ownerId: string;
}

/** Encrypts and decrypts the late result of one request. */
export class LateResultCodec {
  constructor(
    private readonly key: KeyInput,
    private readonly classes: ResultClasses | undefined,
    private readonly known: KnownClasses,
  ) {}

  /** @throws {TypeError | RangeError} the value cannot be stored; the message says what to write */
  encode(value: unknown, reader: string, attempt: Attempt, maxLength: number): LateResult {
    const text = toTypedJson(value, {
      classes: this.classes ?? {},
      known: this.known,
      toReturn: true,
      maxLength,
      limitedBy: 'maxResultBytes',
    });
    const { id, ownerId } = attempt as Attempt & RecordOwner; // The public type does not show them.
    const nonce = randomBytes(NONCE_BYTES);
    const cipher = createCipheriv(CIPHER, this.#secret(nonce), nonce);
    const data = Buffer.concat([cipher.update(text), cipher.final()]);
    return new LateResult(Buffer.concat([nonce, cipher.getAuthTag(), data]), reader, { id, ownerId });
  }

  /** @throws {Error} it contains a class that this replica does not know */
  decode({ ciphertext }: LateResult): unknown {
    const nonce = ciphertext.subarray(0, NONCE_BYTES);
    const decipher = createDecipheriv(CIPHER, this.#secret(nonce), nonce, { authTagLength: TAG_BYTES });
    decipher.setAuthTag(ciphertext.subarray(NONCE_BYTES, NONCE_BYTES + TAG_BYTES));
    const data = decipher.update(ciphertext.subarray(NONCE_BYTES + TAG_BYTES));
    return fromTypedJson(Buffer.concat([data, decipher.final()]).toString(), this.classes, this.known);
  }

  #secret(salt: Buffer): Buffer {
    return createHmac('sha256', salt).update(exactKey(this.key).key).digest();
  }
}
