// Encodes a result for its record, and decodes it for a replay. `IdempotencyService` and the attempts call it, and the
// Nest layer uses `SentResponseStore` to store HTTP responses.

import type { RunOnceCall } from '../claims/owned-record.js';
import { resultOmitted } from '../outcomes/idempotency-errors.js';
import { foreignResult } from '../outcomes/foreign-results.js';
import { splitOrigin, type CallOrigin } from '../records/call-origin.js';
import {
  resolveDefaults,
  type Attempt,
  type IdempotencyDefaults,
  type ResolvedDefaults,
} from '../options/idempotency-options.js';
import type { ResultEncryption } from '../serialization/encryption.js';
import type { FinalAnswer, RecordOwner, StoredResult } from '../store/idempotency-store.js';
import { knownClassesOf } from '../result-classes/known-classes.js';
import { fromTypedJson, toTypedJson, type ResultClasses } from '../serialization/typed-json.js';
import { Parts } from '../../core/index.js';

/** Stands in for a result that must not be stored. A retry learns that the work was done, but not what it returned. */
export class UnstoredResult {
  constructor(readonly why: string) {}
}

/** The fields of a call that `encodeResult()` needs to serialize and encrypt the call's result. */
interface ResultRules {
  readonly options: { readonly classes?: ResultClasses | undefined; readonly maxResultBytes: number };
  readonly encryption?: ResultEncryption | undefined;
  readonly emit?: RunOnceCall['emit'];
  readonly origin?: CallOrigin | undefined;
  /**
   * `lifecycle` and `fences` are the keys under which the application's entity classes are looked up. If they are
   * missing, only instances of the classes in `options.classes` can be stored.
   */
  readonly parts?: Parts;
}

const PLAIN = 'typed-json/1';
const ENCRYPTED = 'typed-json/1+encrypted';

/**
 * Serializes and encrypts a result for its record. If that is impossible, returns an `omitted` result and the reason.
 *
 * Never rejects: the work is done, and its call must not fail because the result cannot be stored.
 */
export async function encodeResult(
  recordId: string,
  outcome: 'value' | 'error',
  value: unknown,
  { options: { classes = {}, maxResultBytes }, encryption, emit, parts, origin }: ResultRules,
): Promise<{ readonly result: StoredResult; readonly omittedBecause?: unknown }> {
  try {
    if (value instanceof UnstoredResult) throw new TypeError(value.why);
    const onPlain = (className: string): void => emit?.({ type: 'class-not-registered', className });
    const toReturn = outcome === 'value';
    const known = toReturn && parts ? knownClassesOf({ parts }) : undefined;
    const maxLength = maxTextLength(maxResultBytes, encryption !== undefined);
    const text = toTypedJson(value, {
      classes,
      known,
      onPlain,
      toReturn,
      maxLength,
      limitedBy: 'maxResultBytes',
    });
    const whole = origin?.around(text) ?? text;
    const body = encryption ? await encryption.encrypt(whole, recordId) : whole;
    // The origin does not count. Encryption may write each of its bytes as two characters.
    requireStorable(body, maxResultBytes, (whole.length - text.length) * (encryption ? 2 : 1));
    return { result: { outcome, codec: encryption ? ENCRYPTED : PLAIN, body } };
  } catch (cause) {
    return {
      result: { outcome: 'omitted', codec: PLAIN, body: origin?.around('') ?? '' },
      omittedBecause: cause,
    };
  }
}

const MAX_COMPRESSION_RATIO = 32;
const MIN_PLAINTEXT_LIMIT = 2 ** 24;

/**
 * The length at which the serialization of a result stops. With encryption it is far above `maxResultBytes`, because the
 * application's `encrypt()` may also compress.
 */
export function maxTextLength(maxResultBytes: number, isEncrypted: boolean): number {
  return isEncrypted ? Math.max(MIN_PLAINTEXT_LIMIT, maxResultBytes * MAX_COMPRESSION_RATIO) : maxResultBytes;
}

function requireStorable(body: string, maxBytes: number, uncounted: number): void {
  const bytes = Buffer.byteLength(body) - uncounted;
  if (bytes > maxBytes) throw new RangeError(`It has ${bytes} bytes, and maxResultBytes is ${maxBytes}.`);
  if (body.includes('\0'))
    throw new TypeError('encrypt() returned text with a NUL character. Return base64.');
}

/**
 * Responds to a retry: returns the stored value, or throws the stored error.
 *
 * It returns a promise only if the result is encrypted. A replay is so short that each promise is a measurable cost.
 *
 * @param onReplay called once the result has proved to belong to this call
 * @throws {IdempotencyResultOmittedError} the result was not stored, or cannot be read here: another version, another
 * encryption key, an unknown class
 * @throws {IdempotencyKeyReusedError | LockConfigInvalidError} the result has another origin than this call
 */
export function replay<T>(call: RunOnceCall<T>, stored: StoredResult, onReplay?: () => void): T | Promise<T> {
  const unreadable = (cause: unknown): never => {
    onReplay?.();
    throw resultOmitted(call, cause);
  };
  const deliver = (whole: string): T => {
    const [origin, text] = splitOrigin(whole);
    const part = origin && call.origin?.differenceTo(origin);
    if (part) throw foreignResult(call, part);
    onReplay?.();
    return valueOf(call, stored.outcome, text);
  };
  const { codec, body } = stored;
  if (codec === PLAIN || stored.outcome === 'omitted') return deliver(body);
  if (codec !== ENCRYPTED)
    return unreadable(new TypeError(`it was written as "${codec}", which this version cannot read`));
  if (!call.encryption)
    return unreadable(new TypeError('it is encrypted, and no encryption is configured here'));
  return decrypted(call.encryption, body, call.identity.id).then(deliver, unreadable);
}

function valueOf<T>(call: RunOnceCall<T>, outcome: StoredResult['outcome'], text: string): T {
  const { identity, options } = call;
  let value: unknown;
  try {
    if (identity.shared?.withholdsResult) throw new TypeError('it was stored without its user');
    if (outcome === 'omitted') throw new TypeError('the result was not stored');
    value = fromTypedJson(text, options.classes, knownClassesOf(call).forTenant(identity.tenant));
  } catch (cause) {
    throw resultOmitted(call, cause);
  }
  if (outcome === 'value') return value as T;
  const error = options.finalErrors?.revive(value);
  if (error !== undefined) throw error as Error;
  throw resultOmitted(call, new TypeError('it is a failure, and finalErrors does not say what to throw'));
}

/** What `finalErrors` has stored for an error. Undefined if it cannot be read, which a replay then reports. */
export async function storedErrorOf(
  { encryption, identity, options }: RunOnceCall,
  { codec, body }: StoredResult,
): Promise<unknown> {
  try {
    const text = codec === ENCRYPTED && encryption ? await decrypted(encryption, body, identity.id) : body;
    return fromTypedJson(splitOrigin(text)[1], options.classes);
  } catch {
    return undefined;
  }
}

/** Declared async so that it always returns a promise: the user's `decrypt()` may return or throw synchronously. */
async function decrypted(encryption: ResultEncryption, body: string, recordId: string): Promise<string> {
  const text: unknown = await encryption.decrypt(body, recordId);
  if (typeof text !== 'string') throw new TypeError('decrypt() returned no text');
  return text;
}

/**
 * The timeout for storing an HTTP response in its record. The client waits during that write. If the write times out,
 * the record keeps the result that it had before.
 */
const TIMEOUT_MS = 2_000;

/** Sends a response to the store: once, or in the background until it is confirmed. */
export interface ResponseResender {
  sendOnce(
    id: string,
    ownerId: string,
    ending: FinalAnswer,
    timeoutMs: number,
  ): Promise<'settled' | 'refused'>;
  resendResponse(id: string, ownerId: string, ending: FinalAnswer, leaseMs: number): void;
}

/**
 * Replaces the result in a done record with the response that the client got.
 *
 * Over HTTP, the response is known only after interceptors and serializers have run. The record was completed earlier,
 * so that a crash in between does not run the work again.
 */
export class SentResponseStore {
  readonly #defaults: ResolvedDefaults;

  constructor(
    private readonly options: {
      readonly defaults?: IdempotencyDefaults;
      readonly encryption?: ResultEncryption;
    },
    private readonly resender: ResponseResender,
  ) {
    this.#defaults = resolveDefaults(options.defaults);
  }

  get isEncrypted(): boolean {
    return this.options.encryption !== undefined;
  }

  /** The option `maxResultBytes`, or its default. */
  maxBytes({
    maxResultBytes = this.#defaults.maxResultBytes,
  }: Pick<IdempotencyDefaults, 'maxResultBytes'>): number {
    return maxResultBytes;
  }

  /**
   * Stores `value` in the record, without checking its size. If it cannot be serialized, the result becomes `omitted`.
   *
   * Rejects if the store does not accept it.
   *
   * @param keepsTrying whether a failed write is also retried in the background. Retries of the call in this process
   * wait for that, so set it only if the record has nothing else to replay
   */
  async put(
    attempt: Attempt | Pick<RecordOwner, 'id' | 'ownerId'>,
    origin: CallOrigin | undefined,
    outcome: 'value' | 'error',
    value: unknown,
    classes?: ResultClasses,
    keepsTrying = false,
  ): Promise<void> {
    const { encryption } = this.options;
    // At runtime every attempt has `id` and `ownerId`, although the public `Attempt` type omits them.
    const { id, ownerId } = attempt as RecordOwner;
    const rules = { options: { classes, maxResultBytes: Infinity }, encryption, origin };
    const { result } = await encodeResult(id, outcome, value, rules);
    const ending = { kind: 'answered', result } as const;
    try {
      const settlement = await this.resender.sendOnce(id, ownerId, ending, TIMEOUT_MS);
      if (settlement !== 'settled')
        throw new Error('the record of this call is not complete yet, or is gone');
    } catch (error) {
      if (keepsTrying) this.resender.resendResponse(id, ownerId, ending, this.#defaults.leaseMs);
      throw error;
    }
  }
}
