import { didNotRun } from '../../../libs/distributed-lock/src/core/index.js';
import { LockService } from '../../../libs/distributed-lock/src/locks/index.js';
import {
  IdempotencyService,
  commitMarkerDatabasesOf,
  type Attempt,
  type Recovery,
  type StepOptions,
  type UnfinishedCall,
} from '../../../libs/distributed-lock/src/idempotency/index.js';
import type { Machine } from '../machine.js';
import type { Network } from '../network.js';
import type { Surroundings } from '../surroundings.js';
import { Declined } from '../witness.js';
import { Books, type Write } from './books.js';
import { Provider, RateLimited, type Payment } from './provider.js';

const METHOD = 'pay';
const CLASSES = { Declined: { type: Declined }, RateLimited: { type: RateLimited } };
/**
 * The most simulated time to wait for unfinished calls to end. It exceeds the longest pause before a recovery, which is
 * 1,280 seconds.
 */
const SETTLE_MS = 3_600_000;

/** The true state of a bill, whatever its customers were told. */
interface Bill {
  /**
   * The variant of the payment method. `reserves` reserves stock first, and releases it after a refusal. `wallet` falls
   * back to the wallet after a refusal.
   */
  readonly method: 'plain' | 'reserves' | 'wallet';
  charge: (Payment & { readonly chargeId: string }) | undefined;
  isBooked: boolean;
  reserved: number;
  receipts: number;
  points: number;
}

/** Somebody who wants to pay one bill with one card. */
interface Customer {
  readonly name: string;
  readonly bill: string;
  /** True if the responses that the customer has received imply that nothing was charged. */
  isDenied: boolean;
}

/** Customers who pay bills at a provider, through a method with steps and `recover`. Half of them never retry. */
export class Billing {
  readonly provider: Provider;
  readonly books: Books;
  readonly bills = new Map<string, Bill>();
  readonly customers = new Map<string, Customer>();
  /** The queue of customers who will retry their payment. Any simulated machine may take the next one. */
  readonly retries: Customer[] = [];
  #replica: Replica | undefined;

  constructor(
    readonly around: Surroundings,
    network: Network,
  ) {
    this.provider = new Provider(network, around.witness, around.story, (payment, chargeId) => {
      const bill = this.billOf(payment.bill);
      around.witness.expect(!bill.charge, 'nothing is charged twice', () => payment.bill);
      bill.charge = { ...payment, chargeId };
      this.checkDenial(this.customers.get(payment.customer) as Customer);
    });
    this.books = new Books(around.bank);
  }

  start(machine: Machine): void {
    const replica = new Replica(this, machine);
    replica.start();
    if (machine.index === 0) this.#replica = replica;
  }

  billOf(name: string): Bill {
    const method = (['plain', 'reserves', 'wallet'] as const)[this.bills.size % 3] ?? 'plain';
    const bill = this.bills.get(name) ?? {
      method,
      charge: undefined,
      isBooked: false,
      reserved: 0,
      receipts: 0,
      points: 0,
    };
    this.bills.set(name, bill);
    return bill;
  }

  newCustomer(card: 'good' | 'bad', bill: string): Customer {
    const customer = { name: `${card}-${this.customers.size + 1}`, bill, isDenied: true };
    this.customers.set(customer.name, customer);
    return customer;
  }

  checkDenial({ name, bill, isDenied }: Customer): void {
    this.around.witness.expect(
      !isDenied || this.billOf(bill).charge?.customer !== name,
      'nobody who is charged is told "declined" or "not started"',
      () => `${name}, ${bill}`,
    );
  }

  /**
   * The final check, after fault injection has stopped. Waits until recoveries and the operator have ended all calls,
   * and checks the books. Then it checks that each open bill can still be paid.
   */
  audit(): void {
    const { witness, recordServer, story } = this.around;
    const { world } = witness;
    const runWhile = (isBusy: () => boolean): void => {
      const latestMs = world.nowMs + SETTLE_MS;
      while (!world.isOver && isBusy() && world.nowMs < latestMs) world.runUntil(world.nowMs + story.ttlMs);
    };
    const isBusy = (): boolean =>
      witness.open.size + recordServer.openEntries.size + recordServer.running.length > 0;
    world.runUntil(world.nowMs + story.ttlMs * 5); // until the latest message has arrived
    runWhile(isBusy);
    witness.expect(!isBusy(), 'every call that has begun is finished', () =>
      [...recordServer.openEntries].join(),
    );
    this.#auditBooks();
    for (const [name, { charge }] of this.bills)
      if (!charge) this.#replica?.pay(this.newCustomer('good', name));
    runWhile(isBusy);
    for (const [name, { charge }] of this.bills)
      witness.expect(charge !== undefined, 'no good card is locked out', () => name);
    this.#auditBooks();
  }

  #auditBooks(): void {
    const { witness } = this.around;
    for (const [name, { method, charge, isBooked, reserved, receipts, points }] of this.bills) {
      witness.expect(!charge || isBooked, 'every charge is booked', () => name);
      witness.expect(points === Number(isBooked), 'a transaction beside a step commits once', () => name);
      witness.expect(!charge || receipts > 0, 'the steps after a booking run too', () => name);
      witness.expect(
        reserved === Number(method === 'reserves' && charge !== undefined),
        'stock stays reserved for a paid bill, and only for that',
        () => `${name} has ${reserved}`,
      );
    }
  }
}

class Replica {
  readonly #locks: LockService;
  readonly #records: IdempotencyService;
  readonly #stepOptions: StepOptions<string>;

  constructor(
    private readonly billing: Billing,
    private readonly machine: Machine,
  ) {
    const { story, lockServer, recordServer, bank } = billing.around;
    const { ttlMs } = story;
    const { clock, name } = machine;
    const stores = { default: lockServer.for(machine) };
    const locks = (this.#locks = new LockService({
      stores,
      clock,
      name,
      defaults: { ttlMs, waitMs: ttlMs, outageWaitMs: story.outageWaitMs },
    }));
    locks.fences.add(bank.fenceFor(machine));
    commitMarkerDatabasesOf(locks.runtime).add(billing.books.for(machine));
    const defaults = { leaseMs: ttlMs, waitMs: ttlMs };
    this.#records = new IdempotencyService({
      store: recordServer.for(machine),
      namespace: 'shop',
      clock,
      locks,
      defaults,
    });
    const lookUp = (key: string) => billing.provider.lookUp(machine, key);
    this.#stepOptions = {
      onUnknown: story.provider === 'keys' ? 'rerun' : story.provider === 'look-up' ? lookUp : 'reject',
      isRefusal: (error) => error instanceof Declined,
      isStoredRefusal: (error) => story.provider === 'keys' && error?.constructor === Declined,
      keyTtlMs: ttlMs * 20,
      // How long a request may be in flight. The simulation delays a message by up to four TTLs, and the wall clocks
      // differ by some seconds.
      inFlightMs: ttlMs * 5 + 5_000,
    };
  }

  start(): void {
    const { witness, story } = this.billing.around;
    this.#records.sweeps.add(METHOD, (recovery) => {
      const customer = JSON.parse(recovery.call.args as string) as Customer;
      const { name: who, life } = this.machine;
      const call = { who, life, what: `the recovery of ${customer.bill} for ${customer.name}`, begun: 0 };
      witness.open.add(call);
      witness.note(who, () => `begins ${call.what}`);
      return this.#run(customer, recovery).finally(() => witness.open.delete(call));
    });
    void this.#records.journals.open();
    for (let user = 0; user < story.users; user += 1) void this.#serve();
    if (this.machine.index === 0) void this.#operate();
  }

  pay(customer: Customer): void {
    this.machine.deliver(0, () => void this.#pay(customer));
    this.machine.world.runUntil(this.machine.world.nowMs);
  }

  async #serve(): Promise<void> {
    const { billing, machine } = this;
    const { dice, world } = machine;
    const { ttlMs, calmAtMs } = billing.around.story;
    for (;;) {
      await machine.sleep(dice.between(0, ttlMs));
      if (world.nowMs >= calmAtMs) return;
      const bill = `bill:${Math.floor(world.nowMs / (ttlMs * 3))}:${dice.pick([1, 2, 3])}`;
      const customer =
        (dice.chance(0.6) && billing.retries.shift()) ||
        billing.newCustomer(dice.pick(['good', 'bad']), bill);
      // Queue the customer's retry from a timer, so that it also happens if this process dies during the payment.
      const { life } = machine;
      let isOver = false;
      const retry = (): void => {
        if (!isOver && machine.life === life) return void world.after(ttlMs, retry, false);
        billing.retries.push(customer);
      };
      if (Number(customer.name.split('-')[1]) % 2 === 0) world.after(ttlMs / 4, retry, false);
      await this.#pay(customer);
      isOver = true;
    }
  }

  async #pay(customer: Customer): Promise<void> {
    const { billing, machine } = this;
    const { witness } = billing.around;
    const { isDenied: wasDenied, name, bill } = customer;
    const call = { who: machine.name, life: machine.life, what: `pay(${bill}, ${name})`, begun: 0 };
    const truth = billing.billOf(bill);
    customer.isDenied = false;
    witness.open.add(call);
    witness.note(call.who, () => `calls ${call.what}`);
    try {
      const chargeId = await this.#run(customer);
      witness.note(call.who, () => `${call.what} returns ${chargeId}`);
      witness.expect(
        truth.isBooked && truth.charge?.chargeId === chargeId && truth.charge.customer === name,
        'a call returns its own charge, once that is booked',
        () => call.what,
      );
    } catch (error) {
      witness.note(call.who, () => `${call.what} ends with ${String(error)}`);
      witness.saw(bill, (error as { code?: string }).code ?? 'declined');
      // Track whether the customer may believe that nothing was charged. A decline means that. A "not started" error
      // says nothing about earlier tries, so the previous belief stands.
      customer.isDenied = error instanceof Declined || (wasDenied && !isUnknown(error));
      billing.checkDenial(customer);
    } finally {
      witness.open.delete(call);
    }
  }

  /**
   * Runs the payment method in the same way as `@Idempotent('<bill>', { recover: true })` and `@Locked('<bill>')`
   * would.
   */
  #run({ name, bill }: Customer, recovery?: Recovery): Promise<string> {
    const describe = () => ({ method: METHOD, args: JSON.stringify({ name, bill }) });
    const options = {
      fingerprint: name,
      classes: CLASSES,
      steps: { isRecoverable: true, recovery, describe },
      around: (work: () => Promise<string>) => this.#locks.withLock(bill, {}, work),
    };
    return this.#records.runOnce(bill, options, (attempt) => this.#method(attempt, bill, name));
  }

  async #method(attempt: Attempt, name: string, customer: string): Promise<string> {
    const { billing, machine } = this;
    const { witness, bank, recordServer } = billing.around;
    const bill = billing.billOf(name);
    const commit = (what: string, change: () => void): Promise<void> =>
      attempt.transaction(what, (write: Write) =>
        write(() => {
          witness.note(bank.name, () => `commits "${what}" for ${name}`);
          witness.saw(name, what);
          change();
        }),
      );
    const charge = (source: Payment['source']): Promise<string> =>
      attempt.step(
        source,
        { source, customer, bill: name },
        (payment, key) => {
          const { id, ownerId } = attempt as Attempt & { readonly id: string; readonly ownerId: string };
          witness.expect(recordServer.belongsTo(id, ownerId), 'only the owner sends a request', () => name);
          return billing.provider.charge(machine, payment, key);
        },
        this.#stepOptions,
      );

    const isPaid = await bank.query(machine, 'read', () => bill.isBooked);
    if (isPaid && !attempt.resumed) throw new Declined('the bill is paid');
    if (bill.method === 'reserves') await commit('reserve', () => (bill.reserved += 1));
    const chargeId = await charge('card').catch(async (error: unknown) => {
      if (!(error instanceof Declined)) throw error;
      if (bill.method === 'wallet') return charge('wallet');
      if (bill.method === 'reserves') await commit('release', () => (bill.reserved -= 1));
      throw error;
    });
    await commit('book', () => {
      witness.expect(!bill.isBooked, 'nothing is booked twice', () => name);
      witness.expect(bill.charge?.chargeId === chargeId, 'only a charge is booked', () => name);
      bill.isBooked = true;
    });
    const mail = () => bank.query(machine, 'mail the receipt', () => (bill.receipts += 1));
    await Promise.all([
      attempt.step('receipt', name, mail, { onUnknown: 'rerun', keyTtlMs: Infinity }),
      commit('points', () => (bill.points += 1)),
    ]);
    return chargeId;
  }

  /**
   * Simulates an operator who resolves unfinished calls, using only the list of those calls and the provider's
   * statement.
   */
  async #operate(): Promise<void> {
    for (;;) {
      await this.machine.sleep(this.billing.around.story.ttlMs * 2);
      // Ignore failures: an unresolved call is still listed in the next round.
      const calls = await this.#records.unfinished().catch(() => []);
      await Promise.allSettled(calls.map((call) => this.#resolve(call)));
    }
  }

  async #resolve(call: UnfinishedCall): Promise<void> {
    const { witness, story } = this.billing.around;
    const { key, reason, step, stepKey } = call;
    if (!reason || reason === 'step-missed' || reason === 'error-caught') return; // A recovery will come.
    witness.saw(key, reason);
    if (reason === 'max-attempts') return void (await this.#records.calls.recoverNow(call.id, call.revision));
    witness.expect(
      reason === 'unknown-step' && story.provider !== 'look-up',
      'a call waits for an operator only if the provider cannot tell',
      () => `${key}: ${reason}`,
    );
    const outcome = this.billing.provider.statementOf(stepKey as string);
    if (!outcome) return;
    witness.note('the operator', () => `resolves ${step} of ${key} as ${JSON.stringify(outcome)}`);
    await this.#records.resolveStep(call, step as string, outcome);
  }
}

/**
 * True if the error tells the client that the work may have run. A client takes any other error as proof that its
 * request has had no effect.
 */
function isUnknown(error: unknown): boolean {
  return !didNotRun(error) && (error as { outcome?: unknown }).outcome !== undefined;
}
