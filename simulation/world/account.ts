import { LockService } from '../../libs/distributed-lock/src/locks/index.js';
import { newOwnerId, type Lease } from '../../libs/distributed-lock/src/core/index.js';
import { Dice, seedOf } from './dice.js';
import type { Machine } from './machine.js';
import type { AccountStory } from './story.js';
import type { Surroundings } from './surroundings.js';
import { Tape } from './tape.js';

const KEY = 'account:1';
const FIRST_BALANCE = 100;
/** To wait for a free connection, to build the statement, and to send it. */
const SENDING_MS = 90;
/** How long a program without this library waits for a response of the lock server. */
const TIMEOUT_MS = 250;
const RESTART_MS = 3_000;
/** One booking in five freezes, and one in twelve kills its worker. That is far too many, so that a viewer sees them within a minute. */
const FREEZES = 5;
const DEATHS = 12;

interface Payment {
  readonly amount: number;
  readonly workMs: number;
  /** When the worker freezes or dies, as a share of its work. Undefined: it does not. */
  readonly freezesAt: number | undefined;
  readonly diesAt: number | undefined;
  readonly freezeMs: number;
  /** Fate strikes once. Then the worker tries again. */
  isTried: boolean;
  isBooked: boolean;
}

/** One account, and one worker on each machine that books payments into it: the story of the page "Break it yourself". */
export class Account {
  readonly tape = new Tape();
  /** By version of the row. */
  readonly #balances = [FIRST_BALANCE];
  #paid = FIRST_BALANCE;
  readonly #begun: number[] = [];
  readonly #numbers = new Map<number, number>();

  constructor(
    private readonly plan: AccountStory,
    private readonly around: Surroundings,
  ) {
    this.tape.balances.push({ atMs: 0, balance: FIRST_BALANCE, paid: FIRST_BALANCE });
    around.lockServer.onChange = () => this.#lookAtLock();
  }

  /** Starts the process of a worker. */
  start(machine: Machine): void {
    const { story, witness, lockServer, bank } = this.around;
    const { clock, name } = machine;
    const watch = (atMs: number): void =>
      void witness.world.after(atMs - witness.world.nowMs, () => this.tape.look(machine), false);
    if (machine.life === 1) for (const act of story.acts ?? []) watch(act.atMs);
    this.tape.look(machine);
    const locks = new LockService({ stores: { default: lockServer.for(machine) }, clock, name });
    if (this.plan.lock === 'fenced') locks.fences.add(bank.fenceFor(machine));
    void this.#live(machine, locks);
  }

  async #live(machine: Machine, locks: LockService): Promise<void> {
    const { story, witness } = this.around;
    for (;;) {
      const payment = await this.#nextPayment(machine);
      if (!payment || witness.world.nowMs >= story.calmAtMs) return;
      const call = { who: machine.name, life: machine.life, what: `books ${payment.amount}`, begun: 0 };
      witness.open.add(call);
      while (!payment.isBooked && witness.world.nowMs < story.calmAtMs) {
        this.#now('begin', 'waits', machine);
        try {
          if (this.plan.lock === 'bare') await this.#withBareLock(machine, payment);
          else await this.#withLock(machine, locks, payment);
        } catch {
          await machine.sleep(60); // the attempt was reported as failed, so it retries
        }
        this.#now('end', 'waits', machine);
      }
      witness.open.delete(call);
    }
  }

  /** The same for the same seed, whatever happens. */
  async #nextPayment(machine: Machine): Promise<Payment | undefined> {
    const { index } = machine;
    const n = (this.#begun[index] ?? -1) + 1;
    this.#begun[index] = n;
    const dice = new Dice(seedOf(this.around.story.seed, index, n, 3));
    const { bookings, freezeMs } = this.plan;
    const planned = bookings?.filter(({ worker }) => worker === index)[n];
    if (bookings && !planned) return undefined;
    await machine.sleep(
      planned ? planned.atMs - machine.world.nowMs : dice.between(400, n === 0 ? 4_500 : 3_000),
    );
    const work = {
      amount: planned?.amount ?? Math.round(dice.between(1, 9)) * 10,
      workMs: dice.between(450, 850),
      // As in real life, some are far longer than most. So no ttl is longer than all of them.
      freezeMs: (freezeMs * 0.7) / dice.between(0.1, 1),
    };
    const [freezesAt, diesAt] = [dice.next(), dice.next()];
    return {
      ...work,
      freezesAt: !planned && freezeMs > 0 && this.#isOneIn(FREEZES, index, n) ? freezesAt : undefined,
      diesAt: !planned && this.#isOneIn(DEATHS, index, n) ? diesAt : undefined,
      isTried: false,
      isBooked: false,
    };
  }

  /** True for one of the first `many` bookings of a worker, for one of the next, and so on. */
  #isOneIn(many: number, worker: number, n: number): boolean {
    const dice = new Dice(seedOf(this.around.story.seed, worker, Math.floor(n / many), many));
    return Math.floor(dice.next() * many) === n % many;
  }

  #withLock(machine: Machine, locks: LockService, payment: Payment): Promise<void> {
    const { bank, story } = this.around;
    return locks.withLock(KEY, { ttlMs: story.ttlMs, waitMs: Infinity }, (lease) =>
      this.#book(
        machine,
        payment,
        lease.token,
        (version, change) => {
          if (this.plan.lock === 'fenced') return bank.write(machine, lease, version, change);
          return bank.overwrite(machine, KEY, change);
        },
        this.plan.lock === 'checks' ? lease : undefined,
      ),
    );
  }

  /** What many programs do: set a key with a ttl if it is absent, work, and delete it if it is still one's own. */
  async #withBareLock(machine: Machine, payment: Payment): Promise<void> {
    const { bank, lockServer, story } = this.around;
    const server = lockServer.for(machine);
    const claim = { key: KEY, ownerId: newOwnerId() + machine.name, ttlMs: story.ttlMs };
    const orNothing = <T>(response: Promise<T>): Promise<T | void> =>
      new Promise((resolve, reject) => {
        response.then(resolve, reject);
        void machine.sleep(TIMEOUT_MS).then(() => resolve());
      });
    for (;;) {
      const response = await orNothing(server.tryAcquire(claim, TIMEOUT_MS));
      if (response?.kind === 'granted') {
        const write = (_: number, change: Change): Promise<unknown> => bank.overwrite(machine, KEY, change);
        await this.#book(machine, payment, response.token, write);
        await orNothing(server.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS));
        return;
      }
      await machine.sleep(machine.dice.between(60, 140));
    }
  }

  /** What every payment service does: it reads the balance, works, and writes the new one. */
  async #book(
    machine: Machine,
    payment: Payment,
    token: number,
    write: (version: number, change: Change) => Promise<unknown>,
    checked?: Lease,
  ): Promise<void> {
    const { index: worker } = machine;
    const { amount, workMs } = payment;
    const no = this.#numberOf(token);
    this.#now('end', 'waits', machine);
    this.#now('begin', 'has the lock', machine, no);
    try {
      this.#strike(machine, payment);
      const version = await this.around.bank.read(machine, KEY);
      const read = this.#balances[version] as number;
      if (payment.isBooked) return; // the response to the first attempt was lost
      this.#note({ worker, what: 'reads', no, balance: read, amount });
      await machine.sleep(workMs);
      if (checked) this.#check(checked, worker, no);
      await machine.sleep(SENDING_MS);
      await write(version, () => this.#change(payment, worker, no, read));
    } catch (error) {
      if ((error as { code?: string }).code === 'FENCED_OUT')
        this.#note({ worker, what: 'is refused', no, balance: this.#balances.at(-1), amount });
      throw error;
    } finally {
      this.#now('end', 'has the lock', machine);
    }
  }

  #check(lease: Lease, worker: number, no: number): void {
    try {
      lease.assertHeld();
      this.#note({ worker, what: 'looks', no });
    } catch (error) {
      this.#note({ worker, what: 'looks too late', no });
      throw error;
    }
  }

  /** The database takes a write. */
  #change(payment: Payment, worker: number, no: number, read: number): void {
    const over = this.#balances.at(-1) as number;
    const { amount } = payment;
    const balance = read + amount;
    payment.isBooked = true;
    this.#balances.push(balance);
    this.#paid += amount;
    this.tape.balances.push({ atMs: this.around.witness.world.nowMs, balance, paid: this.#paid });
    const [lost, back] = [Math.max(0, over - read), Math.max(0, read - over)];
    this.#note({ worker, what: 'writes', no, balance, amount, over, lost, back });
  }

  /** Any moment of the work is as good as any other. */
  #strike(machine: Machine, payment: Payment): void {
    if (payment.isTried) return;
    payment.isTried = true;
    const { workMs, freezesAt, diesAt, freezeMs } = payment;
    const { life, world } = machine;
    const lastMs = workMs + SENDING_MS;
    const strike = (at: number | undefined, run: () => void): void => {
      if (at !== undefined && world.nowMs + at * lastMs >= this.plan.quietMs)
        world.after(at * lastMs, () => machine.life === life && run(), false);
    };
    strike(freezesAt, () => {
      machine.stop(freezeMs);
      this.tape.look(machine);
      world.after(freezeMs, () => this.tape.look(machine), false);
    });
    strike(diesAt, () => {
      this.around.kill(machine, RESTART_MS);
      this.tape.look(machine);
    });
  }

  #lookAtLock(): void {
    const { lockServer, witness } = this.around;
    const { nowMs } = witness.world;
    const { grants } = this.tape;
    const last = grants.at(-1);
    const grant = lockServer.grantOf(KEY);
    const no = grant && this.#numberOf(grant.token);
    if (last && last.no !== no) last.toMs = Math.min(last.toMs, nowMs, last.limits.at(-1)?.endMs ?? nowMs);
    if (!grant || !no) return;
    const limit = { atMs: nowMs, endMs: nowMs + grant.leftMs };
    if (last?.no === no) return void last.limits.push(limit);
    const worker = Number(grant.who.slice(1, grant.who.indexOf('.'))) - 1;
    grants.push({ worker, no, fromMs: nowMs, toMs: Infinity, limits: [limit] });
    this.#note({ worker, what: 'gets the lock', no });
  }

  #numberOf(token: number): number {
    const no = this.#numbers.get(token) ?? this.#numbers.size + 1;
    this.#numbers.set(token, no);
    return no;
  }

  #note(step: Omit<Tape['steps'][number], 'atMs'>): void {
    this.tape.steps.push({ atMs: this.around.witness.world.nowMs, ...step });
  }

  #now(what: 'begin' | 'end', kind: 'waits' | 'has the lock', { index, world }: Machine, no?: number): void {
    this.tape[what](kind, index, world.nowMs, no);
  }
}

/** What a write does, once the database takes it. */
type Change = () => void;
