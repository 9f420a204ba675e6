/** A message "settle this invoice". Delivered at least once, until a worker reports it as done. */
interface Message {
  readonly invoiceId: string;
  /** The worker that had it last and did not respond. */
  unresponsiveWorker: string | null;
  failures: number;
  waiting: boolean;
  done: boolean;
}

interface OpenDelivery {
  readonly message: Message;
  readonly worker: string;
  readonly visibility: NodeJS.Timeout;
}

export interface TakenDelivery {
  readonly deliveryId: number;
  readonly invoiceId: string;
}

export interface DeliveryQueueOptions {
  /** After this time without a response, a message is redelivered, although the first worker may still process it. */
  readonly visibilityMs: number;
  /** Asked before a message is delivered again. If true, the message is dropped instead. */
  readonly givesUp?: (invoiceId: string) => boolean;
  /** Called when there may be something to take, or nothing is left to wait for. */
  readonly onChange: () => void;
}

/** So many messages are ready to be taken. The others stay ids in the backlog until their turn comes. */
const WINDOW = 64;
const FIRST_RETRY_MS = 100;
const LONGEST_RETRY_MS = 2_000;

/**
 * The queue of messages, with the manners of the queues that people use: at least once, in no certain order, and again
 * after a failure, a death or a timeout.
 */
export class DeliveryQueue {
  readonly #backlog: Iterator<string>[] = [];
  #backlogSize = 0;
  readonly #waiting: Message[] = [];
  readonly #open = new Map<number, OpenDelivery>();
  readonly #retries = new Set<NodeJS.Timeout>();
  /** Messages that have left the backlog and are not done. */
  readonly #unfinished = new Set<Message>();
  #lastDeliveryId = 0;

  constructor(
    invoiceIds: readonly string[],
    private readonly options: DeliveryQueueOptions,
  ) {
    this.#append(invoiceIds);
  }

  /** More messages, behind the others. */
  add(invoiceIds: readonly string[]): void {
    this.#append(invoiceIds);
    this.options.onChange();
  }

  /** How many messages wait for a worker. */
  get waiting(): number {
    return this.#waiting.length + this.#backlogSize;
  }

  /** True when every message is done and every worker has responded, also those that were presumed dead. */
  get finished(): boolean {
    return this.#backlogSize === 0 && this.#unfinished.size === 0 && this.#open.size === 0;
  }

  /** Whether a message about this invoice is waiting, delivered or to be retried. The backlog is not searched. */
  hasMessageFor(invoiceId: string): boolean {
    const delivered = [...this.#open.values()].map(({ message }) => message);
    return [...this.#unfinished, ...delivered].some((message) => message.invoiceId === invoiceId);
  }

  /**
   * The next message for `worker`, or null. A worker that did not respond to a message does not get it again, unless it
   * is the `only` one.
   */
  take(worker: string, only: boolean, suits: (invoiceId: string) => boolean): TakenDelivery | null {
    const fits = (message: Message): boolean =>
      (only || message.unresponsiveWorker !== worker) && suits(message.invoiceId);
    let i = this.#waiting.findIndex(fits);
    while (i < 0 && this.#backlogSize > 0) {
      this.#fillTo(this.#waiting.length + WINDOW);
      i = this.#waiting.findIndex(fits);
    }
    const [message] = i < 0 ? [] : this.#waiting.splice(i, 1);
    if (!message) return null;
    this.#fillTo(WINDOW);
    message.waiting = false;
    const deliveryId = ++this.#lastDeliveryId;
    const visibility = setTimeout(() => this.#again(message, worker), this.options.visibilityMs);
    this.#open.set(deliveryId, { message, worker, visibility });
    return { deliveryId, invoiceId: message.invoiceId };
  }

  /** The message is done, whoever did it, and however late the response comes. */
  done(deliveryId: number): void {
    const message = this.#close(deliveryId);
    if (message && !message.done) {
      message.done = true;
      this.#unfinished.delete(message);
      this.#remove(message);
    }
    this.options.onChange();
  }

  /** The worker could not do it now: again after a while, longer each time. */
  retryLater(deliveryId: number): void {
    const message = this.#close(deliveryId);
    if (message && !message.done) {
      const pauseMs = Math.min(FIRST_RETRY_MS * 2 ** message.failures, LONGEST_RETRY_MS);
      message.failures += 1;
      const timer = setTimeout(
        () => {
          this.#retries.delete(timer);
          this.#again(message, null);
        },
        pauseMs * (0.5 + Math.random() / 2),
      );
      this.#retries.add(timer);
    }
    this.options.onChange();
  }

  /** The worker is dead: to another one, at once. */
  workerDied(deliveryId: number): void {
    const open = this.#open.get(deliveryId);
    if (open) this.#again(open.message, open.worker);
    this.#close(deliveryId);
    this.options.onChange();
  }

  stop(): void {
    for (const { visibility } of this.#open.values()) clearTimeout(visibility);
    for (const timer of this.#retries) clearTimeout(timer);
  }

  #append(invoiceIds: readonly string[]): void {
    this.#backlog.push(invoiceIds.values());
    this.#backlogSize += invoiceIds.length;
    this.#fillTo(WINDOW);
  }

  #fillTo(size: number): void {
    while (this.#waiting.length < size && this.#backlog[0]) {
      const next = this.#backlog[0].next();
      if (next.done) {
        this.#backlog.shift();
        continue;
      }
      const message = {
        invoiceId: next.value,
        unresponsiveWorker: null,
        failures: 0,
        waiting: true,
        done: false,
      };
      this.#backlogSize -= 1;
      this.#waiting.push(message);
      this.#unfinished.add(message);
    }
  }

  #close(deliveryId: number): Message | undefined {
    const open = this.#open.get(deliveryId);
    clearTimeout(open?.visibility);
    this.#open.delete(deliveryId);
    return open?.message;
  }

  /** Requeues the message at the front, because it has already waited. */
  #again(message: Message, unresponsiveWorker: string | null): void {
    message.unresponsiveWorker = unresponsiveWorker;
    if (message.done || message.waiting) return;
    if (this.options.givesUp?.(message.invoiceId)) {
      message.done = true;
      this.#unfinished.delete(message);
    } else {
      message.waiting = true;
      this.#waiting.unshift(message);
    }
    this.options.onChange();
  }

  #remove(message: Message): void {
    const i = this.#waiting.indexOf(message);
    if (i >= 0) this.#waiting.splice(i, 1);
    message.waiting = false;
  }
}
