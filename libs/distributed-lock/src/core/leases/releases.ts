import { Backoff, jittered, type BackoffPolicy } from '../runtime/backoff.js';
import type { Clock } from '../runtime/clock.js';
import { commandTimeoutMs, Wait, withinTime } from '../runtime/wait.js';
import type { ReleaseAnswer, ReleaseRequest } from '../store/store.js';

const RETRIES: BackoffPolicy = { firstMs: 20, maxMs: 1_000 };
const MOST_AT_ONCE = 1_000;

/** Where releases are sent: the store of a lock, or that of an idempotent call. */
export interface ReleaseTarget<Request, Answer> {
  readonly answersAtOnce?: boolean;
  release(request: Request, timeoutMs: number): Promise<Answer>;
}

export interface ReleaseAttemptOptions<Answer> {
  /** How long to go on asking. Default: the ttl, because the lease has ended by itself then. */
  readonly forMs?: number;
  /** Called with the store's answer, if there ever is one. */
  readonly onAnswer?: (answer: Answer) => void;
  /** A command that may still take the key after the release. When it has ended, the release is sent once more. */
  readonly underWay?: Promise<unknown>;
}

/** A release that the store has not answered yet. */
interface OpenRelease<Request, Answer> {
  readonly request: Request;
  readonly ttlMs: number;
  /** Monotonic time from which it is not worth a try any more. */
  readonly untilMs: number;
  readonly onAnswer: ((answer: Answer) => void) | undefined;
}

/** The open releases of one key. */
interface KeyQueue<Request, Answer> {
  readonly store: ReleaseTarget<Request, Answer>;
  readonly releases: OpenRelease<Request, Answer>[];
  /** Resolves when the queue is empty. */
  served: Promise<void>;
  readonly backoff: Backoff;
  pause: Wait | undefined;
}

/**
 * Sends releases to the stores. If a store does not answer, it is asked again until the lease has ended by itself. Otherwise a key could
 * stay taken although its owner is gone.
 *
 * The open releases of one key wait in a queue until the store answers the first of them. So an outage does not end in a storm of releases.
 */
export class Releases<Request extends { readonly key: string } = ReleaseRequest, Answer = ReleaseAnswer> {
  readonly #queues = new Map<ReleaseTarget<Request, Answer>, Map<string, KeyQueue<Request, Answer>>>();
  readonly #pending = new Set<Promise<void>>();
  readonly #giveUp = new AbortController();
  readonly #signals = [this.#giveUp.signal];

  constructor(private readonly clock: Clock) {}

  /** How many keys have open releases. */
  get size(): number {
    return this.#pending.size;
  }

  /**
   * Sends a release and waits for the answer.
   *
   * @param read makes the result out of the answer
   * @param unanswered the same if there is none in time. {@link giveBack} then goes on in the background
   * @param command replaces `store.release` in the first attempt
   */
  send<Result>(
    store: ReleaseTarget<Request, Answer>,
    request: Request,
    ttlMs: number,
    read: (answer: Answer) => Result,
    unanswered: (cause: unknown) => Result,
    command?: ReleaseTarget<Request, Answer>['release'],
  ): Promise<Result> {
    const timeoutMs = store.answersAtOnce ? Infinity : commandTimeoutMs(ttlMs);
    const recover = (cause: unknown): Result => {
      this.giveBack(store, request, ttlMs);
      return unanswered(cause);
    };
    const send = (): Promise<Answer> => command?.(request, timeoutMs) ?? store.release(request, timeoutMs);
    return withinTime(this.clock, timeoutMs, send, { read, recover });
  }

  /** Sends a release in the background, again and again until the store answers. */
  giveBack(
    store: ReleaseTarget<Request, Answer>,
    request: Request,
    ttlMs: number,
    { forMs = ttlMs, onAnswer, underWay }: ReleaseAttemptOptions<Answer> = {},
  ): void {
    if (this.#giveUp.signal.aborted) return;
    const again = (): void => this.giveBack(store, request, ttlMs, { forMs });
    underWay?.then(again, again);
    const keys = this.#queues.get(store) ?? new Map<string, KeyQueue<Request, Answer>>();
    this.#queues.set(store, keys);
    const release = { request, ttlMs, untilMs: this.clock.monotonicMs() + forMs, onAnswer };
    const queue = keys.get(request.key);
    if (queue) return void queue.releases.push(release);
    const begun: KeyQueue<Request, Answer> = {
      store,
      releases: [release],
      served: Promise.resolve(),
      backoff: new Backoff(RETRIES),
      pause: undefined,
    };
    keys.set(request.key, begun);
    const served = (begun.served = this.#serve(begun, () => keys.delete(request.key)));
    this.#pending.add(served);
    void served.then(() => this.#pending.delete(served));
  }

  /**
   * Resolves when `key` has no open releases any more; undefined when it has none now. Call it when somebody waits for that: the store is
   * then asked at once, and again in short intervals.
   */
  served(store: ReleaseTarget<Request, Answer>, key: string): Promise<void> | undefined {
    const queue = this.#queues.get(store)?.get(key);
    if (!queue) return undefined;
    queue.backoff.reset();
    queue.pause?.wake();
    return queue.served;
  }

  /** Waits up to `timeoutMs` for the open releases, and gives up the rest. Never rejects. */
  async close(timeoutMs: number): Promise<void> {
    const allServed = (): Promise<unknown> => Promise.allSettled([...this.#pending]);
    await withinTime(this.clock, timeoutMs, allServed).catch(() => undefined); // too slow: given up below
    this.#giveUp.abort();
    await allServed();
  }

  async #serve(queue: KeyQueue<Request, Answer>, onEnd: () => void): Promise<void> {
    const { releases } = queue;
    for (let first = releases[0]; first && !this.#giveUp.signal.aborted; first = releases[0]) {
      if (first.untilMs <= this.clock.monotonicMs()) releases.shift();
      else if (await this.#isAnswered(queue, first)) {
        releases.shift();
        queue.backoff.reset();
        await this.#sendOthers(queue);
      } else await this.#pause(queue);
    }
    onEnd(); // before anything else can run, or a release would join a queue that nobody serves
  }

  async #pause(queue: KeyQueue<Request, Answer>): Promise<void> {
    const limit = { timeoutMs: jittered(queue.backoff.nextMs()), signals: this.#signals };
    await new Promise((resolve) => (queue.pause = new Wait(this.clock, limit, resolve)));
  }

  /** The store answers again. So the others are sent together: whoever waits for the key does not have to wait for one after the other. */
  async #sendOthers(queue: KeyQueue<Request, Answer>): Promise<void> {
    const sent = queue.releases.slice(0, MOST_AT_ONCE);
    const answered = await Promise.all(sent.map((release) => this.#isAnswered(queue, release)));
    const left = sent.filter((_, i) => !answered[i]);
    queue.releases.splice(0, sent.length, ...left);
  }

  async #isAnswered(
    { store }: KeyQueue<Request, Answer>,
    { request, ttlMs, onAnswer }: OpenRelease<Request, Answer>,
  ): Promise<boolean> {
    const timeoutMs = commandTimeoutMs(ttlMs);
    const command = (): Promise<Answer> => store.release(request, timeoutMs);
    try {
      const answer = await withinTime(this.clock, timeoutMs, command, { signals: this.#signals });
      onAnswer?.(answer);
      return true;
    } catch {
      return false; // the store is still away; until the lease has ended by itself, it is worth another try
    }
  }
}
