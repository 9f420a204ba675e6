import { Readable } from 'node:stream';

import { StreamableFile } from '@nestjs/common';

import { currentExecution } from '../../core/index.js';
import {
  IdempotencyResultOmittedError,
  isReturnable,
  toTypedJson,
  UnkeptResult,
  type Attempt,
  type FinalResults,
  type FinalErrors,
  type ResultClasses,
} from '../../idempotency/index.js';
import { EscapingLogger } from '../framework/escaping-logger.js';
import { UNKEPT } from '../methods/app-services.js';
import { isSharedByAllCallers } from '../requests/callers.js';
import type { HttpResponse } from '../requests/http-request.js';
import type { IdempotentMethod } from '../requests/idempotent-method.js';
import { exceptionFrom, failureOf, type HttpFailure } from './http-failure.js';
import { LateResult, type LateResultCodec } from './late-result.js';
import {
  holdUntilStored,
  isSent,
  storedHeadersOf,
  onSend,
  sendInstead,
  type Headers,
  type CapturedResponse,
} from './response-capture.js';

/**
 * The answer to a request, as its record keeps it. The record gets it in two steps:
 *
 * 1. The handler has returned: `value` is what it returned. If the process dies now, a repetition gets that, through the interceptors.
 * 2. The answer is about to be sent: `value` is a {@link SentBody}, with what the client gets.
 */
interface HttpAnswer {
  readonly status: number;
  readonly headers: Headers;
  /** What the handler returned, or an instance of {@link OWN_CLASSES}. */
  readonly value: unknown;
}

/** The body as the client got it. */
class SentBody {
  /** @param reader who got it: see `readerOf()` */
  constructor(
    readonly body: CapturedResponse['body'],
    readonly reader: string,
  ) {}
}

/** The content of a file or a stream of bytes. */
class FileContent {
  /** @param options null for a stream, which has no name and no type */
  constructor(
    readonly bytes: Buffer,
    private readonly options: StreamableFile['options'] | null,
  ) {}

  toSend(): Readable | StreamableFile {
    return this.options ? new StreamableFile(this.bytes, this.options) : Readable.from([this.bytes]);
  }
}

/**
 * Stands for an instance of a class, such as an entity. Only a serializer knows what of it may be shown, so the record waits for step 2.
 */
class ToFollow {}

/** By the names in the records. An older version of the library does not know them, and says that it cannot give the answer. */
const OWN_CLASSES: ResultClasses = {
  'http-body': { type: SentBody },
  'http-file': { type: FileContent },
  'http-late': { type: LateResult },
  'http-to-follow': { type: ToFollow },
};

const logger = new EscapingLogger('DistributedLock');
const SENT_PAST_NEST = new UnkeptResult('the handler sent it through the response. Return it instead.');
const HEAD_UNKNOWN = new UnkeptResult(
  'an error response, such as a timeout, was sent in its place, so the status and headers that it sets through @Res() are unknown. ' +
    'Use @HttpCode() and @Header() instead.',
);
const UNKNOWN_READER =
  "nothing says who the caller is, and others have the same key. Write caller: 'anybody' if all may see it.";

interface RequestTraits {
  /** See `readerOf()`. */
  readonly reader: string | undefined;
  /** The handler has `@Res()`, so it may set a status and headers. */
  readonly takesResponse: boolean;
  readonly late: LateResultCodec;
}

/** Keeps the answer to one request, or gives the one that was kept. */
export class ResponseRecorder {
  #attempt: Attempt | undefined;
  /** Set if this request has run the handler: what it returned, and what the record keeps of that. */
  #own: { readonly returned: unknown; readonly kept: unknown } | undefined;
  /** Before the handler ran. */
  readonly #status: number;
  private readonly reader: string | undefined;
  /** Code outside the handler has sent an error response, as a timeout interceptor does. */
  #hasFailedOutside = false;

  constructor(
    private readonly response: HttpResponse,
    private readonly method: IdempotentMethod,
    private readonly answers: FinalResults,
    private readonly traits: RequestTraits,
  ) {
    this.#status = response.statusCode;
    this.reader = traits.reader;
    const outside = currentExecution();
    onSend(response, () => {
      this.#hasFailedOutside = response.statusCode >= 400 && currentExecution() === outside;
    });
  }

  get classes(): ResultClasses {
    return { ...this.method.options.classes, ...OWN_CLASSES };
  }

  /** Waits for the handler, and returns what the record has to keep. */
  async keep(attempt: Attempt, handler: Promise<unknown>): Promise<unknown> {
    this.#attempt = attempt;
    const { value: returned, content, failure } = await readAhead(await handler, this.#maxBytes);
    const kept = failure
      ? new UnkeptResult(`reading it failed: ${failure.message}.`)
      : this.#answerOf(returned, content);
    this.#own = { returned, kept };
    return kept;
  }

  /** Whether another request has done the work, and has not sent its answer yet. */
  isToFollow(answer: unknown): boolean {
    return !this.#isOwn(answer) && isStoredResponse(answer) && answer.value instanceof ToFollow;
  }

  /** What Nest has to send: what the handler returned, or for a repetition what was kept of that. */
  give(answer: unknown): unknown {
    if (this.#isOwn(answer)) {
      this.#mark('created');
      if (isStoredResponse(answer)) this.#storeResponse(answer);
      return this.#own?.returned;
    }
    if (!isStoredResponse(answer)) return this.#replay({}, answer); // It is from an operator, or from `onCrash`.
    const { status, headers, value } = answer;
    if (value instanceof ToFollow) throw notKept(this.method);
    if (value instanceof SentBody) {
      if (value.reader !== this.reader) throw notKept(this.method);
      return this.#resend({ status, headers, body: value.body });
    }
    if (value instanceof LateResult) return this.#replayLate(answer, value);
    this.response.status(status);
    return this.#replay(headers, value instanceof FileContent ? value.toSend() : value);
  }

  /** Step 2. A timeout may also come after the handler has returned: while the record is completed, or in an interceptor. */
  #storeResponse(answer: HttpAnswer): void {
    const putLate = async (): Promise<void> => {
      if (!this.#attempt || !(answer.value instanceof ToFollow)) return;
      const late = this.#lateAnswer(answer, this.#own?.returned);
      if (late instanceof UnkeptResult) this.#warnOfOmitted(late.why);
      await this.answers.put(this.#attempt, 'value', late, OWN_CLASSES);
    };
    if (this.#hasFailedOutside) putLate().catch((error: unknown) => this.#warnOfFailedPut(error));
    this.#holdUntilStored(answer, (sent) => this.#putAnswer(answer, sent), putLate);
  }

  /** Keeps an instance that no serializer has seen, for the retry of the same user. */
  #lateAnswer(head: Omit<HttpAnswer, 'value'>, returned: unknown): HttpAnswer | UnkeptResult {
    if (this.reader === undefined) return new UnkeptResult(UNKNOWN_READER);
    try {
      const value = this.traits.late.encode(returned, this.reader, this.#attempt as Attempt);
      const answer = { ...head, value };
      const bytes = Buffer.byteLength(toTypedJson(answer, { classes: OWN_CLASSES }));
      return bytes <= this.#maxBytes ? answer : new UnkeptResult(this.#tooLarge);
    } catch (error) {
      return new UnkeptResult(
        `an error response, such as a timeout, was sent in its place, and ${(error as Error).message}`,
      );
    }
  }

  /** The instance passes the interceptors now, and the response takes its place in the record. */
  #replayLate(answer: HttpAnswer, late: LateResult): unknown {
    if (late.reader !== this.reader) throw notKept(this.method);
    let value: unknown;
    try {
      value = this.traits.late.decode(late);
    } catch (cause) {
      throw notKept(this.method, cause);
    }
    this.#holdUntilStored(answer, async (sent) => {
      if (sent) await this.answers.put(late.owner, 'value', asSent(sent, late.reader), OWN_CLASSES);
    });
    this.response.status(answer.status);
    return this.#replay(answer.headers, value);
  }

  #isOwn(answer: unknown): boolean {
    return this.#own !== undefined && answer === this.#own.kept;
  }

  /** Exceptions of the handler that are answers, such as 404. */
  readonly finalErrors: FinalErrors = {
    describe: (error) => {
      const failure = failureOf(error, storedHeadersOf(this.response));
      if (!failure) return undefined;
      this.#mark('created');
      this.#holdUntilStored(failure, (sent) => this.#putFailure(failure, sent));
      return failure;
    },
    revive: (kept) => {
      const failure = kept as HttpFailure;
      const { sentTo } = failure;
      const sent = sentTo && sentTo.reader === this.reader ? sentTo.sent : failure.sent;
      if (sent) this.#resend(sent);
      else this.#replay(failure.headers, undefined);
      return exceptionFrom(failure);
    },
  };

  get #maxBytes(): number {
    return this.answers.maxBytes(this.method.options);
  }

  get #tooLarge(): string {
    return `it has more than maxResultBytes (${this.#maxBytes}).`;
  }

  #answerOf(returned: unknown, content: FileContent | undefined): HttpAnswer | UnkeptResult {
    // An instance is not stored: only its serializer knows what to hide.
    const value = content ?? (isReturnable(returned, this.classes) ? returned : new ToFollow());
    if (!isSent(this.response))
      return { status: this.response.statusCode, headers: storedHeadersOf(this.response), value };
    // If the handler takes no response, it cannot have sent it. So an interceptor has given up waiting, and the client will ask again.
    const cannotSend = returned !== undefined && this.method.nestParameters.besideData.length === 0;
    if (!cannotSend && !this.#hasFailedOutside) return SENT_PAST_NEST;
    if (this.traits.takesResponse) return HEAD_UNKNOWN;
    const head = { status: this.#status, headers: {} };
    return value instanceof ToFollow ? this.#lateAnswer(head, returned) : { ...head, value };
  }

  /** Calls `put` with the answer that goes out, and ends it when `put` is done. */
  #holdUntilStored(
    own: { readonly status: number },
    put: (sent?: CapturedResponse) => Promise<void>,
    onLaterFailure: () => Promise<void> = put,
  ): void {
    if (isSent(this.response)) return;
    holdUntilStored(this.response, this.#maxBytes, async (sent) => {
      // An interceptor or a serializer has failed after the handler. That error is not kept, since the next request may have more luck.
      const failedLater = sent && sent.status >= 400 && sent.status !== own.status;
      await (failedLater ? onLaterFailure() : put(sent)).catch((error: unknown) =>
        this.#warnOfFailedPut(error),
      );
    });
  }

  #warnOfFailedPut(error: unknown): void {
    const what = `${this.method.label} has sent its response, but it was not stored, so a retry may get a different one`;
    logger.warn(`${what}: ${String(error)}`);
  }

  #warnOfOmitted(why: string): void {
    logger.warn(`${this.method.label} is done, and its response cannot be stored: ${why} ${UNKEPT}`);
  }

  async #putAnswer(answer: HttpAnswer, sent?: CapturedResponse): Promise<void> {
    if (!this.#attempt || (sent && addsNothing(sent, answer))) return;
    // Interceptors may show each reader something else, so a repetition passes them again.
    if (isSharedByAllCallers(this.method) && !(answer.value instanceof ToFollow)) return;
    if (sent && this.reader !== undefined)
      return this.answers.put(this.#attempt, 'value', asSent(sent, this.reader), OWN_CLASSES);
    if (!(answer.value instanceof ToFollow)) return;
    const why = sent ? UNKNOWN_READER : this.#tooLarge;
    this.#warnOfOmitted(why);
    await this.answers.put(this.#attempt, 'value', new UnkeptResult(why));
  }

  async #putFailure(failure: HttpFailure, sent?: CapturedResponse): Promise<void> {
    const { reader } = this;
    if (!this.#attempt || !sent || reader === undefined) return;
    if (addsNothing(sent, { ...failure, value: failure.response })) return;
    const response = reader === '' ? { sent } : { sentTo: { reader, sent } };
    await this.answers.put(this.#attempt, 'error', { ...failure, ...response });
  }

  #replay(headers: Headers, value: unknown): unknown {
    const all = { 'Cache-Control': 'no-store', ...headers, 'Idempotent-Replayed': 'true' };
    for (const [name, one] of Object.entries(all)) this.response.header(name, one);
    this.#mark('replayed');
    return value;
  }

  /** Sends an answer again as it was sent before. Interceptors run and see it, but what they make of it is dropped. */
  #resend(sent: CapturedResponse): unknown {
    sendInstead(this.response, { ...sent, headers: { 'Cache-Control': 'no-store', ...sent.headers } });
    return this.#replay({}, valueOf(sent.body));
  }

  #mark(status: 'created' | 'replayed'): void {
    if (!isSent(this.response)) this.response.header('Idempotency-Status', status);
  }
}

function asSent({ status, headers, body }: CapturedResponse, reader: string): HttpAnswer {
  return { status, headers, value: new SentBody(body, reader) };
}

function isStoredResponse(answer: unknown): answer is HttpAnswer {
  if (typeof answer !== 'object' || answer === null || !('value' in answer)) return false;
  const { status, headers } = answer as Partial<HttpAnswer>;
  return typeof status === 'number' && typeof headers === 'object';
}

/** Headers that Nest and the adapter set by themselves. They will do so for a repetition, too. */
const AUTOMATIC_HEADERS = ['Content-Type', 'Content-Disposition', 'ETag'];

/**
 * Whether a repetition would be sent the same anyway, from what the record has.
 *
 * That is so for most answers, which are the JSON of what the handler returned. Then the second step is left out, which saves a round trip.
 */
function addsNothing(sent: CapturedResponse, { status, headers, value }: HttpAnswer): boolean {
  if (value instanceof ToFollow) return false;
  if (sent.status === 304) return true; // This client had the body already. The next one may not, and needs more than that.
  if (sent.status !== status) return false;
  const names = Object.keys(sent.headers).filter((name) => !AUTOMATIC_HEADERS.includes(name));
  if (names.some((name) => String(sent.headers[name]) !== String(headers[name]))) return false;
  if (value instanceof FileContent) return value.bytes.equals(Buffer.from(sent.body as string));
  const text = typeof value === 'string' ? value : (JSON.stringify(value ?? undefined) ?? '');
  return sent.body === text;
}

function valueOf(sent: CapturedResponse['body']): unknown {
  try {
    return JSON.parse(sent as string);
  } catch {
    return sent === '' ? undefined : sent;
  }
}

function notKept({ label }: IdempotentMethod, cause?: unknown): IdempotencyResultOmittedError {
  return new IdempotencyResultOmittedError(
    `An earlier request has executed ${label}, and its response was not stored. This one did nothing. Read the result where it is.`,
    cause === undefined ? {} : { cause },
  );
}

interface ReadAhead {
  /** What Nest has to send. */
  readonly value: unknown;
  /** Undefined if there is no file or stream, or if it has more than `maxBytes`. Then the rest is read while it is sent. */
  readonly content?: FileContent;
  /** Why reading it failed. */
  readonly failure?: Error;
}

/**
 * If the handler has returned a file or a stream, reads it before the record says that the work is done.
 *
 * Reading is a part of the work. And if the client goes away, the record has to have the whole content all the same.
 */
async function readAhead(value: unknown, maxBytes: number): Promise<ReadAhead> {
  const file = value instanceof StreamableFile ? value : undefined;
  const stream: unknown = file ? file.getStream() : value;
  if (!(stream instanceof Readable)) return { value };
  const source = stream[Symbol.asyncIterator]() as AsyncGenerator<string | Uint8Array, undefined>;
  const pieces: (string | Uint8Array)[] = [];
  let failure: Error | undefined;
  try {
    for (let bytes = 0; bytes <= maxBytes;) {
      const { value: piece } = await source.next();
      if (piece === undefined) {
        const content = new FileContent(Buffer.concat(pieces.map(bytesOf)), file?.options ?? null);
        return { value: content.toSend(), content };
      }
      pieces.push(piece);
      bytes += bytesOf(piece).length;
    }
  } catch (error) {
    failure = error as Error; // Thrown again while the answer is sent. The adapter deals with it there.
  }
  const whole = Readable.from(continued(pieces, source, failure)).once('close', () => stream.destroy());
  if (!file) return { value: whole, failure };
  const again = new StreamableFile(whole, file.options);
  return { value: again.setErrorHandler(file.errorHandler).setErrorLogger(file.errorLogger), failure };
}

async function* continued(
  pieces: readonly unknown[],
  source: AsyncGenerator<unknown>,
  failure: Error | undefined,
): AsyncGenerator<unknown> {
  yield* pieces;
  if (failure) throw failure;
  yield* source;
}

function bytesOf(piece: string | Uint8Array): Uint8Array {
  return typeof piece === 'string' ? Buffer.from(piece) : piece;
}
