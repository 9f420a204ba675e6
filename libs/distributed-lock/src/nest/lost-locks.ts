import { describeDuration, type LockEvent, type LockService, type ForceReleasedLock } from '../core/index.js';
import { SHORTEST_LIKELY_TTL_MS } from './diagnostics/likely-mistakes.js';
import { EscapingLogger } from './framework/escaping-logger.js';

const logger = new EscapingLogger('DistributedLock');

type Loss = Extract<LockEvent, { type: 'lease-lost' }>;

/** What this process knows by itself. For the other reasons, it asks the store who has released the lock, and why. */
const WHY: Partial<Record<Loss['reason'], string>> = {
  expired: 'The store did not confirm its renewals in time, or this process was paused.',
  'clock-jump': 'The clocks of this machine disagree about its deadline. The machine may have slept.',
  'max-hold': 'It exceeded maxHoldMs.',
  'session-ended': 'This process is stopping, and the work had no more time.',
};

const TOO_SHORT =
  'Its ttlMs was too short for a renewal. The unit is milliseconds: for 30 seconds, write ttlMs: 30000.';

/**
 * Warns in the log of a process that has lost a lock. Its work may hang, and then the error that its caller gets at the end never comes.
 */
export function warnOfLostLocks(locks: LockService): void {
  const reasons = new Reasons(locks);
  locks.events.subscribeToRare((event) => {
    if (event.type === 'lease-lost') void warn(event, reasons);
    if (event.type === 'session-terminated')
      logger.warn(
        event.idleLimitMs !== undefined
          ? `The database ended session ${event.pid}: its transaction under lock ${JSON.stringify(event.key)} was idle for ${event.idleLimitMs} ms.`
          : `Terminated database session ${event.pid}, a stale owner of lock ${JSON.stringify(event.key)} with token ${event.token}.`,
      );
  });
}

async function warn(loss: Loss, reasons: Reasons): Promise<void> {
  const wasTooShort = loss.reason === 'expired' && loss.heldMs < SHORTEST_LIKELY_TTL_MS;
  const why = wasTooShort ? TOO_SHORT : (WHY[loss.reason] ?? (await reasons.of(loss)));
  logger.warn(
    `Lock "${loss.key}" was lost after ${describeDuration(loss.heldMs)}. ${why} ` +
      'Work under it is notified through lease.signal, and is not stopped. If it hangs, restart this process.',
  );
}

/** What people have said when they released a lock. Thousands of locks may be lost at once, and the store is asked once for all of them. */
class Reasons {
  readonly #asking = new Map<string, Promise<readonly ForceReleasedLock[]>>();

  constructor(private readonly locks: LockService) {}

  async of({ key, token, store }: Loss): Promise<string> {
    const asking = this.#asking.get(store) ?? this.#ask(store);
    this.#asking.set(store, asking);
    const taken = (await asking).find((one) => one.key === key && one.token === token);
    return taken
      ? `It was force-released: ${JSON.stringify(taken.reason)}.`
      : 'It was force-released, or another owner holds it.';
  }

  async #ask(store: string): Promise<readonly ForceReleasedLock[]> {
    const told = await this.locks.inspector.snapshot(store).catch(() => null);
    this.#asking.delete(store);
    return [...(told?.past.taken ?? []), ...this.locks.inspector.localActivity(store).taken];
  }
}
