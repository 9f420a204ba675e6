import { Dice, seedOf } from './dice.js';
import { Faults, type Fault } from './faults.js';
import type { Machine } from './machine.js';
import type { Story } from './story.js';
import type { Witness } from './witness.js';
import type { World } from './world.js';

/** A server as the network sees it. */
export interface Server {
  readonly name: string;
  /** Until then it does not respond. */
  awayUntilMs: number;
  /** False for a database: no driver sends a statement twice. */
  readonly receivesDuplicates: boolean;
  /** True if no fault strikes the messages to it. */
  readonly isSpared?: boolean;
  /** Its replica takes over. What was not copied yet is lost. Absent where nothing can be lost. */
  failOver?(): void;
}

/** So many times the usual latency after a late request was granted, its owner has the response, and has released what it does not need. */
export const ROUND_TRIPS = 10;

/**
 * Whether the response reaches the sender. `late`: it does, but the sender may have timed out. `again`: the sender does
 * not expect it, because it is the second response to one message, or because the message was in transit for longer
 * than the sender keeps releasing what it may have acquired.
 */
export type Delivery = 'delivered' | 'late' | 'undelivered' | 'again';

/** The error that a client gets when a server is unavailable or fails. */
export class ConnectionLost extends Error {}

/** Carries commands and responses. Messages may overtake each other, get lost and come twice. */
export class Network {
  readonly faults: Faults;

  /** @param kill ends the process of a machine, and starts another one later */
  constructor(
    private readonly world: World,
    private readonly story: Story,
    private readonly witness: Witness,
    private readonly kill: (machine: Machine, forMs: number) => void,
  ) {
    this.faults = new Faults(story);
  }

  /**
   * Has `server` do `work`. The promise may stay open for ever.
   *
   * @param work receives whether its response will reach the sender
   */
  send<T>(
    machine: Machine,
    server: Server,
    what: string,
    work: (delivery: Delivery) => Promise<T>,
  ): Promise<T> {
    machine.sent += 1;
    this.world.events += 1;
    const { world, story } = this;
    const { life } = machine;
    const dice = new Dice(seedOf(this.#seed, machine.index, machine.sent));
    const thereMs = dice.spread(0.4, 2.5) * story.latencyMs;
    const backMs = dice.spread(0.4, 2.5) * story.latencyMs;
    const fault = server.isSpared ? undefined : this.faults.next(machine, dice);
    if (fault) this.#strike(fault, machine, server, what, thereMs + backMs);
    const is = (kind: Fault['kind']): boolean => fault?.kind === kind;
    const lateMs = fault?.forMs ?? 0;
    return new Promise((resolve, reject) => {
      const respond = (settle: () => void): void => {
        if (is('answer-lost') || machine.isCutOff || machine.life !== life) return;
        machine.deliver(backMs + (is('answer-late') ? lateMs : 0), settle);
      };
      const arrive = (): void => {
        if (world.nowMs < server.awayUntilMs)
          return respond(() => reject(new ConnectionLost(`${server.name} is unavailable`)));
        const hasFailed = is('server-error');
        if (hasFailed) respond(() => reject(new ConnectionLost(`${server.name} has failed`)));
        if (hasFailed && lateMs > story.ttlMs / 4) return; // it failed before it did anything
        const isDelivered = !hasFailed && !is('answer-lost') && !is('answer-late') && !machine.isCutOff;
        const isLate = is('request-late');
        const undelivered = isLate && lateMs > story.ttlMs ? 'again' : 'undelivered';
        void work(isDelivered ? (isLate ? 'late' : 'delivered') : undelivered).then(
          (value) => hasFailed || respond(() => resolve(value)),
          (cause: Error) => hasFailed || respond(() => reject(cause)),
        );
      };
      if (machine.isCutOff || is('request-lost')) return;
      world.after(thereMs + (is('request-late') ? lateMs : 0), arrive);
      if (is('sent-twice') && server.receivesDuplicates)
        world.after(thereMs + lateMs, () => void work('again').catch(() => undefined));
    });
  }

  get #seed(): number {
    let { seed } = this.story;
    for (const turn of this.story.turns ?? []) if (turn.atMs <= this.world.nowMs) seed = turn.seed;
    return seed;
  }

  #strike(
    { id, kind, forMs, at }: Fault,
    machine: Machine,
    server: Server,
    what: string,
    wayMs: number,
  ): void {
    const { world, witness, story } = this;
    const ms = Math.round(forMs);
    const strikes = (happens: string, run: () => void): void => {
      const strike = (): void => {
        if (world.nowMs >= story.calmAtMs) return; // everything was mended while this message was on its way
        witness.note(machine.name, () => `${happens} [${id}]`);
        run();
      };
      world.after(wayMs * at - 0.01, strike, false); // never in the middle of what the program does at this moment
    };
    witness.saw('faults', kind);
    switch (kind) {
      case 'machine-stops':
        return strikes(`is stopped for ${ms} ms`, () => machine.stop(forMs));
      case 'machine-sleeps':
        return strikes(`sleeps for ${ms} ms, and its monotonic clock with it`, () =>
          machine.stop(forMs, true),
        );
      case 'machine-dies':
        return strikes('is killed', () => this.kill(machine, forMs));
      case 'cut-off':
        return strikes(`is cut off for ${ms} ms`, () => (machine.cutUntilMs = world.nowMs + forMs));
      case 'clock-jumps': {
        const jumpMs = Math.round(ms % 2 ? forMs * 3 : -forMs * 3);
        return strikes(`has its wall clock set by ${jumpMs} ms`, () => (machine.wallJumpMs += jumpMs));
      }
      case 'server-restarts':
        return strikes(`finds that ${server.name} restarts, for ${ms} ms`, () => {
          server.awayUntilMs = world.nowMs + forMs;
        });
      case 'server-fails-over':
        return strikes(`finds that ${server.name} fails over`, () => {
          server.awayUntilMs = world.nowMs + forMs / 10;
          server.failOver?.();
        });
      default:
        witness.note(machine.name, () => `${what}: ${WORDS[kind](ms)} [${id}]`);
    }
  }
}

const WORDS = {
  'request-lost': () => 'the request gets lost',
  'request-late': (ms: number) => `the request arrives ${ms} ms late`,
  'answer-lost': () => 'the response gets lost',
  'answer-late': (ms: number) => `the response arrives ${ms} ms late`,
  'sent-twice': (ms: number) => `the request arrives again after ${ms} ms`,
  'server-error': () => 'the server responds with an error',
} as const;
