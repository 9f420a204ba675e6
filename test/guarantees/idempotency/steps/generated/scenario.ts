// Runs one generated payment method with simulated clients, a second writer, deploys and an operator. Then it checks
// the amounts that were charged and booked against a model.
import type { IdempotencyService, UnfinishedCall } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import {
  idempotencyOf,
  commitMarkerDatabasesOf,
} from '../../../../../libs/distributed-lock/test/step-internals.js';
import { Dice } from '../../../../../simulation/world/dice.js';
import { compile, generateProgram, PRICE, type Program, type Stage } from './programs.js';
import { LEASE_MS, World } from './world.js';

const CARDS = ['visa', 'visa', 'bad card, amex', 'bad card, bad wallet', 'bad card, bad wallet'];
const RETENTION_MS = 1_000 * LEASE_MS;
/**
 * The number of recovery rounds after which the library has given up on a call. The count restarts when an operator
 * changes the call.
 */
const RECOVERIES_TO_GIVE_UP = 13;
const OPERATOR_ROUNDS = 4;
const PATH_REASONS: readonly unknown[] = ['code-changed', 'step-missed', 'error-caught'];

export class Scenario {
  readonly program: Program;
  readonly world: World;
  /** The rules of the model that were broken. */
  readonly violations = new Set<string>();
  /**
   * The outcomes that have occurred in this scenario. The spec uses them to check that the generator covers each case.
   */
  readonly seen = new Set<string>();
  readonly #dice: Dice;
  readonly #stage: Stage = {
    renamed: undefined,
    isSoldOut: false,
    reached: new Map(),
    called: new Map(),
    hasSeatAfterVoid: false,
  };
  readonly #tries: [request: string, card: string][] = [];
  readonly #shop: ReturnType<typeof compile>;
  readonly #calls: IdempotencyService;
  #wasDeployed = false;
  /**
   * True if an operator has marked a step as refused, and the method cannot recognize that refusal: the error has the
   * step's class, but not the provider's message.
   */
  #hasUnrecognizedRefusal = false;

  constructor(seed: number, changes: Partial<Program> = {}) {
    this.#dice = new Dice(seed);
    this.program = { ...generateProgram(this.#dice), ...changes };
    const world = (this.world = new World(this.#dice));
    const locks = LockTesting.install({
      clock: world.clock,
      namespace: 'shop',
      idempotency: { store: world.store(), defaults: { leaseMs: LEASE_MS, retentionMs: RETENTION_MS } },
    });
    commitMarkerDatabasesOf(locks.runtime).add(world.database());
    this.#calls = idempotencyOf(locks)!.service;
    this.#shop = compile(this.program, world, this.#stage);
  }

  /**
   * Runs the scenario in two phases. The first has faults and other writers. In the second, everything works but no
   * client retries.
   */
  async run(): Promise<void> {
    const [dice, { world }] = [this.#dice, this];
    world.faultRate = dice.pick([0, 0.03, 0.1]);
    await this.#newTry();
    for (let events = dice.pick([0, 2, 4, 8]); events > 0; events -= 1) {
      await dice.pick(this.#events)();
      this.#checkMoney();
    }
    world.faultRate = 0;
    await this.#finish();
  }

  /**
   * Runs a scenario in which the store loses the last writes of one call, and no client retries. Recovery must not book
   * or debit twice.
   */
  async runWithLoss(): Promise<void> {
    this.world.keptWrites = this.#dice.pick([1, 2, 3, 4, 5]);
    await this.#newTry();
    const { books } = this.world;
    this.world.keptWrites = Infinity;
    for (let round = 0; round < 3; round += 1) await this.#recover();
    this.#expect(this.world.books.bookings <= 1, 'nothing is booked twice after a loss');
    this.#expect(
      this.world.books.debited <= Math.max(books.debited, PRICE),
      'nothing is debited twice after a loss',
    );
  }

  stop(): Promise<unknown> {
    return this.world.drive('stop', LockTesting.uninstall());
  }

  readonly #events: (() => Promise<unknown>)[] = [
    () => this.#newTry(),
    () => this.#pay(...this.#dice.pick(this.#tries)),
    () => this.#pay(...this.#tries.at(-1)!),
    () => this.#recover(),
    () => this.#operate(),
    () => this.#interfere(),
    async () => (this.#stage.isSoldOut = false),
  ];

  #newTry(): Promise<unknown> {
    this.#stage.isSoldOut = this.#dice.chance(0.5);
    this.#tries.push([`r${this.#tries.length}`, this.#dice.pick(CARDS)]);
    return this.#pay(...this.#tries.at(-1)!);
  }

  async #pay(request: string, card: string): Promise<void> {
    // A program that does not reserve the amount always uses the same idempotency key. With a second key, it could pay
    // an invoice again while the first payment is unfinished.
    const { reserves, keyPerTry } = this.program;
    const id = keyPerTry && !reserves ? 'r0' : request;
    this.seen.add(await this.world.drive(`pay ${id} with ${card}`, this.#shop.pay('1', id, card)));
  }

  /**
   * Interferes with the payment, either by a deploy that renames a step or transaction, or by a second method that
   * voids or pays the invoice. A second payment is safe only with a reservation, so other programs do not get one.
   */
  async #interfere(): Promise<void> {
    if (this.#dice.chance(0.5)) {
      this.#stage.renamed = this.#dice.pick([undefined, 'reserve', 'charge', 'release', 'book']);
      this.#wasDeployed = true;
      this.world.trace.push(`deploy, with ${this.#stage.renamed} renamed`);
      return;
    }
    const status = this.program.reserves ? this.#dice.pick(['VOID', 'PAID'] as const) : 'VOID';
    await this.world.drive(`set to ${status}`, this.#shop.close('1', status));
  }

  async #recover(): Promise<void> {
    await this.world.clock.advance(2 * LEASE_MS);
    await this.world.drive('recover', LockTesting.recover());
  }

  /** Simulates an operator who resolves unfinished calls by asking the provider, and never enters a wrong outcome. */
  async #operate(): Promise<void> {
    await this.world.clock.advance(2 * LEASE_MS);
    for (const call of await this.#calls.unfinished()) {
      const { step, stepKey, reason, steps } = call;
      if (!step || !reason || steps[step] === 'done') continue;
      if (steps[step] === 'refused' && this.program.fallback === 'wallet') continue; // It would send the card again.
      const found = stepKey === undefined ? 'rerun' : this.world.lookUp(stepKey);
      const denial = this.program.classes === 'refusals' && this.#dice.chance(0.5) ? 'refused' : 'no-effect';
      const outcome = found !== 'rerun' && 'completed' in found ? { completed: found.completed } : denial;
      this.#hasUnrecognizedRefusal ||= outcome === 'refused' && this.program.recognizes === 'by message';
      await this.world.drive(
        `settle ${step} as ${JSON.stringify(outcome)}`,
        this.#calls.resolveStep(call, step, outcome),
      );
    }
  }

  async #finish(): Promise<void> {
    await this.#recover();
    this.#stage.reached.clear();
    await this.#recover();
    for (const call of await this.#calls.unfinished())
      this.#expect(
        !!call.reason || !this.#hasMissedStep(call),
        'two reruns that miss their unknown step give a reason',
      );
    let listed = await this.#calls.unfinished();
    let stopped: UnfinishedCall[] = [];
    for (let round = 0; round < OPERATOR_ROUNDS + RECOVERIES_TO_GIVE_UP && listed.length > 0; round += 1) {
      if (round < OPERATOR_ROUNDS) await this.#operate();
      else if (listed.every(({ reason }) => reason && !PATH_REASONS.includes(reason))) break;
      await this.#recover();
      listed = await this.#calls.unfinished();
      // `stopped` has the calls whose rerun was stopped for taking another path. Keep a call in it after recovery has
      // given up, although its reason has then changed to `gave-up`.
      const gaveUp = stopped.filter(({ id }) =>
        listed.some((call) => call.id === id && call.reason === 'gave-up'),
      );
      stopped = [...gaveUp, ...listed.filter(({ reason }) => PATH_REASONS.includes(reason))];
    }
    for (const { reason } of stopped) this.seen.add(String(reason));
    for (const { reason } of listed) this.seen.add(String(reason));
    this.world.trace.push(`listed: ${listed.map(({ key, reason }) => `${key} ${reason}`).join()}`);
    this.#checkMoney();
    const { left, books } = this.world;
    this.#expect(
      listed.every(({ reason }) => reason),
      'each call ends, or is listed with a reason',
    );
    this.#expect(
      stopped.every((call) => this.#mayBranch() && this.#hasLeftOutWork(call)),
      'a program that calls the same steps is not stopped for its path',
    );
    this.#expect(listed.length > 0 || left === books.debited, 'what left equals what was debited');
    this.#expect(listed.length > 0 || books.status !== 'PAYING', 'each reservation ends');
    this.#expect(
      listed.every((call) => this.#isRefusedBesideTransaction(call)) || !this.#isTaught(),
      'a program in the taught form finishes',
    );
  }

  /**
   * True if a mail step was refused while a parallel branch had a transaction. The library cannot tell that transaction
   * from one that reacts to the refusal, so an operator has to end the call.
   */
  #isRefusedBesideTransaction({ step, reason }: UnfinishedCall): boolean {
    return (
      this.program.mails === 'two in parallel' && !!step?.startsWith('mail') && reason === 'refusal-final'
    );
  }

  #hasMissedStep({ key, steps }: UnfinishedCall): boolean {
    const reached = this.#stage.reached.get(key);
    const isMissed = ([name, state]: [string, string]) => state === 'unknown' && reached?.has(name) === false;
    return Object.entries(steps).some(isMissed);
  }

  /**
   * True if a rerun may take a different path than the first run. Without a reservation, the method branches on the
   * invoice's status. If a refusal's class is not listed, the rerun gets a copy of the error that the method does not
   * recognize.
   */
  #mayBranch(): boolean {
    const { reserves, classes } = this.program;
    return !reserves || classes === 'nowhere' || this.#hasUnrecognizedRefusal || this.#wasDeployed;
  }

  #hasLeftOutWork({ key }: UnfinishedCall): boolean {
    const called = this.#stage.called.get(key);
    return called !== undefined && called.latest.size < called.ever.size;
  }

  /**
   * True if the program follows the documented practice: it reserves before any step, lists the classes of its
   * refusals, and reports it when it has undone a step.
   */
  #isTaught(): boolean {
    const { reserves, setUp, classes, fallback, onRefusal, recover } = this.program;
    const endsRefusals = fallback !== 'mail' || onRefusal === 'undo' || onRefusal === 'return';
    const knowsRefusals = classes !== 'nowhere' && !this.#hasUnrecognizedRefusal;
    return reserves && setUp === 'none' && knowsRefusals && endsRefusals && recover && !this.#wasDeployed;
  }

  #checkMoney(): void {
    const { left, books } = this.world;
    this.#expect(left <= PRICE && books.debited <= PRICE && books.bookings <= 1, 'an invoice is paid once');
    this.#expect(!this.#stage.hasSeatAfterVoid, 'nothing is booked after its void');
    this.#expect(left >= 0 && books.debited >= 0, 'nothing is given back twice');
    this.#expect(!this.program.reserves || left <= books.debited, 'nothing leaves without a debit');
  }

  #expect(holds: boolean, rule: string): void {
    if (!holds) this.violations.add(rule);
  }
}
