// Proves that all connections to an address reach the same data. `checkServer()` runs it for a single server.

import { newUuid, StoreUnavailableError, systemClock, withinTime } from '../../../core/index.js';
import type { RedisClient, RedisConnection } from './connection.js';

const AT_ONCE = 4;
const CONNECTIONS = 12;
/** The boot retries every second. With only twelve connections, one of those tries could pass by chance. */
const CONNECTIONS_AFTER_FAILURE = 36;
const TIMEOUT_MS = 2_000;

const WRITE = "redis.call('SET', KEYS[1], '', 'PX', 10000) return 1";
/** A write, so that a read-only replica rejects it. */
const TOUCH = "return redis.call('PEXPIRE', KEYS[1], 10000)";
const REMOVE = "return redis.call('DEL', KEYS[1])";

/** Undefined for an error, which proves nothing. */
type HasKey = boolean | undefined;

/**
 * It compares data and not `run_id`, because several proxies of one server may each report their own. A lock store
 * shares its check with the idempotency store on the same address.
 */
export class OnePrimaryCheck {
  #state: 'unproven' | 'failed' | 'passed' = 'unproven';

  get hasFailed(): boolean {
    return this.#state === 'failed';
  }

  /** @throws {StoreUnavailableError} the address leads to two primaries, as it may for a moment in a failover */
  async run(link: RedisConnection, keyPrefix: string): Promise<void> {
    const { sendOnNewConnection } = link;
    if (this.#state === 'passed' || !sendOnNewConnection) return;
    const key = `${keyPrefix}probe:${newUuid()}:primary`;
    const ask = (send: RedisConnection['send'], script: string): Promise<HasKey> =>
      withinTime(systemClock, TIMEOUT_MS, () =>
        send(TIMEOUT_MS, (client: RedisClient) => client.eval(script, 1, key)),
      ).then(
        (reply) => Number(reply) === 1,
        () => undefined,
      );
    const sendOnOurs: RedisConnection['send'] = (timeoutMs, command) => link.send(timeoutMs, command);
    if (await ask(sendOnOurs, WRITE)) {
      const answers = await this.#answersOf(() => ask(sendOnNewConnection, TOUCH));
      // The copies of an application's client may all be in another database, because they do not repeat its select().
      const isSplit = answers.includes(false) && (!link.isBorrowed || answers.includes(true));
      // If the key has expired or was evicted meanwhile, its absence proves nothing.
      const wasKept = await ask(sendOnOurs, REMOVE);
      if (!isSplit) this.#state = 'passed';
      else if (wasKept) this.#state = 'failed';
    }
    if (!this.hasFailed) return;
    throw new StoreUnavailableError(
      `Redis at ${link.address} leads to two servers that accept writes, so a lock could have two owners. Let this address ` +
        'lead to one primary, or follow failovers with a redis+sentinel: URL.',
      {},
    );
  }

  async #answersOf(touch: () => Promise<HasKey>): Promise<readonly HasKey[]> {
    const answers: HasKey[] = [];
    while (answers.length < (this.hasFailed ? CONNECTIONS_AFTER_FAILURE : CONNECTIONS)) {
      const round = await Promise.all(Array.from({ length: AT_ONCE }, touch));
      answers.push(...round);
      if (round.every((answer) => answer === undefined)) break; // as at a connection limit
    }
    return answers;
  }
}
