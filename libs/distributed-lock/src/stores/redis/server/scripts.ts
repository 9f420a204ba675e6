// Runs Lua scripts on Redis, and batches concurrent requests into one command. The Redis and Redlock stores use it.

import { createHash } from 'node:crypto';

import { isError, markUnsent, nextIteration } from '../../../core/index.js';
import { type ConfirmedReply, sendConfirmed } from './confirmed-scripts.js';
import { messageOf, type RedisConnection } from './connection.js';

/** A Lua script with its SHA-1 digest, for EVALSHA. */
export interface RedisScript {
  readonly text: string;
  readonly sha1: string;
}

export function script(text: string): RedisScript {
  return { text, sha1: createHash('sha1').update(text).digest('hex') };
}

/**
 * A duration as whole milliseconds, because Redis rejects fractions. It rounds up, because a lease must not expire in
 * the store before it does for its holder.
 */
export function wholeMs(durationMs: number): string {
  return String(Math.ceil(durationMs));
}

/** The longest timeout for the Redis command WAIT, which blocks the connection. */
const LONGEST_WAIT_MS = 500;

/** Runs scripts with EVALSHA. It sends the text only if the server has not cached the script. */
export class ScriptRunner {
  /**
   * Scripts whose text we have already sent. The server may still lack one: it drops its script cache on restart, and
   * each cluster node has its own cache.
   */
  readonly #loaded = new Set<RedisScript>();

  constructor(private readonly link: RedisConnection) {}

  run(
    script: RedisScript,
    keys: readonly string[],
    args: readonly string[],
    timeoutMs: number,
  ): Promise<unknown> {
    let wasSent = false;
    const reply = this.link.send(timeoutMs, (client) => {
      wasSent = true;
      return this.#evaluate(script, (command, text) => client[command](text, keys.length, ...keys, ...args));
    });
    // The `catch` below tags the error of a command that was never sent. If the command has already been sent
    // synchronously, skip the `catch`, which would cost an extra promise.
    if (wasSent) return reply;
    return reply.catch((error: unknown) => {
      throw wasSent ? error : markUnsent(error);
    });
  }

  /** Like {@link run}, but also waits for `minReplicas` acknowledgements, for at most half of the timeout. */
  runConfirmed(
    script: RedisScript,
    keys: readonly string[],
    args: readonly string[],
    timeoutMs: number,
    minReplicas: number,
  ): Promise<ConfirmedReply> {
    // At least 1 ms, because Redis's WAIT blocks forever with a timeout of 0.
    const waitMs = Math.max(1, Math.min(Math.floor(timeoutMs / 2), LONGEST_WAIT_MS));
    return this.link.send(timeoutMs, (client) =>
      this.#evaluate(script, (command, text) =>
        sendConfirmed(this.link, client, { command, text, keys, args, minReplicas, waitMs }),
      ),
    );
  }

  #evaluate<T>(
    script: RedisScript,
    send: (command: 'evalsha' | 'eval', text: string) => Promise<T>,
  ): Promise<T> {
    const load = async (): Promise<T> => {
      const reply = await send('eval', script.text);
      this.#loaded.add(script);
      return reply;
    };
    if (!this.#loaded.has(script)) return load();
    return send('evalsha', script.sha1).catch((error: unknown) => {
      if (messageOf(error).startsWith('NOSCRIPT')) return load();
      throw error;
    });
  }
}

/**
 * Runs a script on several keys. The reply has one response per key, in order: see {@link responsesIn}. A response that
 * is an `Error` rejects only the request for that key. `singleKey` is true if each key needs its own command.
 */
type SendBatch = (keys: string[], args: string[], timeoutMs: number, singleKey: boolean) => Promise<unknown>;

/**
 * Converts the reply of a batch script into a list with one response per key. For a single key, the script may return
 * the response without a list.
 */
export function responsesIn(reply: unknown): readonly unknown[] {
  return Array.isArray(reply) ? reply : [reply];
}

interface ScriptRequest {
  readonly key: string;
  readonly args: readonly string[];
  readonly timeoutMs: number;
  readonly read: (response: unknown, key: string) => unknown;
  readonly resolve: (response: unknown) => void;
  readonly reject: (error: unknown) => void;
}

/**
 * The most requests in one command. With more, this process and the server would take turns instead of working in
 * parallel, and the server's other clients would wait too.
 */
const MAX_BATCH_SIZE = 32;
/**
 * The limit for the arguments of one batch. A larger request is sent alone. So a large result neither delays the
 * responses of small ones in its command, nor makes that command too large for a server or a proxy.
 */
const MAX_BATCH_BYTES = 64 * 1024;
/** After this many consecutive commands with a single request, the load counts as low. */
const LOW_LOAD_STREAK = 16;

/**
 * Batches requests into commands. At low load, a request is sent at once. At high load, the requests of one event-loop
 * tick are sent as one command, because a separate packet and script call are then most of a request's cost. Each
 * request gets its own response. If a command fails, all its requests fail.
 */
export class ScriptBatches {
  #requests: ScriptRequest[] = [];
  /** The number of commands without a response. */
  #inFlight = 0;
  /**
   * The number of consecutive commands that carried only one request. Such commands also occur at high load, so
   * batching stops only after a long streak of them.
   */
  #singles = LOW_LOAD_STREAK;

  /**
   * @param singleKey sends one command per key, since a cluster rejects commands across slots. A CROSSSLOT error also
   * turns it on
   *
   * @param isUrgent false for requests that arrive in groups: the first then waits for the others, even at low load
   */
  constructor(
    private readonly send: SendBatch,
    private singleKey = false,
    private readonly maxBatchSize = MAX_BATCH_SIZE,
    private readonly isUrgent = true,
  ) {}

  /**
   * Resolves with the response, parsed by `read`. Parsing is a callback because another promise per request is
   * measurably slower.
   */
  submit<A>(
    key: string,
    args: readonly string[],
    timeoutMs: number,
    read: (response: unknown, key: string) => A | Promise<A>,
  ): Promise<A> {
    return new Promise<A>((resolve, reject) => {
      const settle = resolve as (response: unknown) => void;
      this.#requests.push({ key, args, timeoutMs, read, resolve: settle, reject });
      if (this.#requests.length > 1) return; // the first request has scheduled the flush
      if (this.isUrgent && this.#inFlight === 0 && this.#singles >= LOW_LOAD_STREAK) this.#flush();
      else nextIteration(() => this.#flush()); // batch with the other requests of this event loop iteration
    });
  }

  #flush(): void {
    const requests = this.#requests;
    this.#requests = [];
    // Split the requests into batches of equal size, so that the server can work on one batch while this process
    // handles another.
    const commands = this.singleKey ? requests.length : Math.ceil(requests.length / this.maxBatchSize);
    const batchSize = Math.ceil(requests.length / commands);
    this.#singles = batchSize === 1 ? this.#singles + 1 : 0;
    for (const batch of splitIntoBatches(requests, batchSize)) void this.#sendBatch(batch);
  }

  async #sendBatch(requests: readonly ScriptRequest[]): Promise<void> {
    const { singleKey } = this;
    const [keys, args]: [string[], string[]] = [[], []];
    let timeoutMs = 0;
    for (const request of requests) {
      keys.push(request.key);
      args.push(...request.args);
      timeoutMs = Math.max(timeoutMs, request.timeoutMs);
    }
    this.#inFlight += 1;
    try {
      const responses = responsesIn(await this.send(keys, args, timeoutMs, singleKey));
      this.#inFlight -= 1;
      for (let i = 0; i < requests.length; i += 1) settleRequest(requests[i] as ScriptRequest, responses[i]);
    } catch (error) {
      this.#inFlight -= 1;
      // After CROSSSLOT (the keys are in several slots) or NOPERM (one key is forbidden), resend each request alone.
      // That is safe, because Redis raises both errors before it runs the script.
      const isSpread = !singleKey && messageOf(error).startsWith('CROSSSLOT');
      if (isSpread) this.singleKey = true;
      if (isSpread || (requests.length > 1 && messageOf(error).startsWith('NOPERM'))) {
        for (const request of requests) void this.#sendBatch([request]);
      } else {
        for (const { reject } of requests) reject(error);
      }
    }
  }
}

/**
 * Splits the requests into batches, in order. Each batch has at most `batchSize` requests and {@link MAX_BATCH_BYTES}.
 * A request that is larger than that gets a batch of its own.
 */
function splitIntoBatches(requests: ScriptRequest[], batchSize: number): ScriptRequest[][] {
  if (requests.length === 1) return [requests];
  const batches: ScriptRequest[][] = [];
  let batchBytes = 0;
  for (const request of requests) {
    const bytes = request.args.reduce((sum, arg) => sum + Buffer.byteLength(arg), 0);
    const batch = batches.at(-1);
    if (batch && batch.length < batchSize && batchBytes + bytes <= MAX_BATCH_BYTES) {
      batch.push(request);
      batchBytes += bytes;
    } else {
      batches.push([request]);
      batchBytes = bytes;
    }
  }
  return batches;
}

function settleRequest({ key, read, resolve, reject }: ScriptRequest, response: unknown): void {
  try {
    if (isError(response)) throw response;
    resolve(read(response, key));
  } catch (error) {
    reject(error);
  }
}
