// Guesses from the async context and the HTTP request which transactions the running code belongs to. `ResumeGuesses`
// calls it.

import type { QueryRunner } from 'typeorm';

import { currentRequest, type RequestScope } from '../../core/index.js';
import type { GuardPort, OpenTransaction } from './guard-port.js';

const MOST_RUNNERS = 4;

/** Also finds a transaction that a helper function began after an `await`, which the async context of its caller does not show. */
export class ContextTransactions {
  readonly #byRequest = new WeakMap<RequestScope, OpenTransaction>();
  readonly #seen = new WeakSet<QueryRunner>();

  constructor(private readonly guard: GuardPort) {}

  /** Called when the application connects an unused runner. Must be called synchronously, to mark the context of the caller. */
  beforeConnect(runner: QueryRunner): void {
    this.#seen.add(runner);
    this.guard.connected.enterWith([runner, ...this.#openRunners()].slice(0, MOST_RUNNERS));
  }

  /** `transaction` retains a lock of the current call. False if later calls have no means to find it. */
  noteRetaining(transaction: OpenTransaction): boolean {
    if (this.around().includes(transaction)) return true;
    const request = currentRequest();
    if (request) this.#byRequest.set(request, transaction);
    return request !== undefined;
  }

  /** The open transactions that this code seems to run in, the most likely one first. */
  around(): readonly OpenTransaction[] {
    const runner = this.#openRunners().find((one) => this.#seen.has(one));
    const request = currentRequest();
    return [
      ...this.guard.enclosing(),
      runner && this.guard.transactionOf(runner),
      request && this.#byRequest.get(request),
    ].filter((one): one is OpenTransaction => one?.over === false);
  }

  #openRunners(): readonly QueryRunner[] {
    return this.guard.connected.getStore()?.filter(({ isReleased }) => !isReleased) ?? [];
  }
}
