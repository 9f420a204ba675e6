// The fault-injection cases: the command that gets a fault on one replica, what a healthy replica does meanwhile, and
// what must be true of the database in the end.
import type { EntityManager } from 'typeorm';

import { BankAccount } from '../../../apps/demo-billing/src/bank/bank-account.entity.js';
import { Payout } from '../../../apps/demo-billing/src/bank/payout.entity.js';
import { Invoice } from '../../../apps/demo-billing/src/billing/invoice.entity.js';
import { Checkout } from '../../../apps/demo-billing/src/checkout/checkout.entity.js';
import type { PendingPayment } from '../../../apps/demo-billing/src/pending-payments/pending-payment.js';
import type { MockProvider } from '../../../apps/demo-billing/src/provider/mock-provider.js';
import { seededRandom } from '../../support/seed.js';
import type { Replica } from './replica-process.js';
import type { Command } from './replica.js';

export const SCENARIOS = [
  { flow: 'checkouts', action: 'start' },
  { flow: 'checkouts', action: 'settle', result: 'paid' },
  { flow: 'checkouts', action: 'settle', result: 'failed' },
  { flow: 'checkouts', action: 'cancel' },
  { flow: 'payouts', action: 'start' },
  { flow: 'payouts', action: 'settle', result: 'paid' },
  { flow: 'payouts', action: 'settle', result: 'failed' },
  // The name of the hook becomes a part of the account's id, where replica.ts finds it.
  { flow: 'payouts', action: 'settle', result: 'paid', hook: 'writing' },
  { flow: 'payouts', action: 'settle', result: 'paid', hook: 'broken' },
] as const;

const OPENING_CENTS = 1_000;
const CENTS = 300;
/** How far a payment's creation time is moved back to simulate waiting. It is longer than `visibleAfterMs`. */
const AGE_MS = 20 * 60_000;

export interface World {
  readonly db: EntityManager;
  /** The mock payment providers. The second one handles the payouts to French accounts. */
  readonly providers: readonly MockProvider[];
  /** The healthy replica, into which no fault is injected. */
  readonly survivor: Replica;
}

/** One scenario, on an invoice or an account of its own. */
export class Case {
  constructor(
    private readonly world: World,
    private readonly scenario: (typeof SCENARIOS)[number],
    readonly id: string,
  ) {}

  /** Sets up the scenario's rows, and returns the command into which the fault will be injected. */
  async prepare(): Promise<Command> {
    const { id, scenario, world } = this;
    const invoice = { tenant: 't', customer: 'c', amountMinor: 300n, currency: 'EUR', dueDate: '2026-01-31' };
    if (scenario.flow === 'payouts') await world.db.insert(BankAccount, { id, cents: OPENING_CENTS });
    else await world.db.insert(Invoice, { id, ...invoice, status: 'READY' });
    if (this.#hook === 'writing') await world.db.insert(BankAccount, { id: `fees_${id}`, cents: 0 });
    if (scenario.action === 'start') return this.#request('first');
    await world.survivor.send(this.#request('first')).outcome;
    if ('result' in scenario) this.#finishAtProvider(scenario.result);
    return { call: `${scenario.flow}.${scenario.action}`, args: [this.#payments[0]?.reference] };
  }

  /**
   * Runs other work while the faulty replica's command is interrupted. It backdates the payments, and the healthy
   * replica settles them, sometimes with an unknown provider status. Then the customer retries the request, starts a
   * new payment, or voids the invoice.
   */
  async interfere(random: () => number): Promise<void> {
    const { survivor } = this.world;
    if (random() < 0.3) this.#replaceState('open', 'in_review');
    for (const { id } of await this.#age()) await survivor.run(`${this.scenario.flow}.settle`, id);
    const choice = random();
    if (choice < 0.2 && this.scenario.flow === 'checkouts') await survivor.run('invoices.void', this.id);
    else await survivor.send(this.#request(choice < 0.5 ? 'first' : 'second')).outcome;
    if (random() < 0.5) this.#finishAtProvider('paid');
  }

  /**
   * Makes the provider finish its open payments without sending a webhook. Returns true if the poller still has a row
   * to update.
   */
  async windUp(random: () => number, sinceMs: number): Promise<boolean> {
    this.#finishAtProvider(random() < 0.5 ? 'paid' : 'failed');
    const rows = await this.#rows();
    for (const { id, problem, providerStatus } of this.#hook === 'broken' ? rows : [])
      if (problem === 'booking-failed' && providerStatus === 'SUCCEEDED')
        await this.world.survivor.run('payouts.resolve', id, 'SUCCEEDED_BY_HAND');
    const isBehind = ({ id, status, providerStatus }: PendingPayment) =>
      status === 'PENDING' ||
      (this.#payments.some(({ reference }) => reference === id) &&
        (providerStatus ?? 'PENDING') === 'PENDING');
    if (!rows.some(isBehind)) return false;
    if (rows.some((row) => isBehind(row) && row.checkAtMs! > sinceMs)) await this.#age();
    return true;
  }

  async isBooked(): Promise<boolean> {
    return (await this.#rows()).every(({ status }) => status !== 'PENDING');
  }

  /**
   * Compares the database with the provider. Returns the inconsistencies that the application has not flagged, and the
   * number of conflicts that it has flagged.
   */
  async judge(): Promise<{ wrong: string[]; conflicts: number }> {
    const [rows, payments] = [await this.#rows(), this.#payments];
    const wrong = payments
      .filter(({ reference }) => !rows.some(({ id }) => id === reference))
      .map(() => 'sent without a row');
    for (const { id, status, problem } of rows) {
      const sent = payments.filter(({ reference }) => reference === id);
      const hasMoved = sent.some(({ state }) => state === 'paid');
      if (sent.length > 1) wrong.push('sent twice');
      if (hasMoved && status !== 'SUCCEEDED' && problem !== 'conflict')
        wrong.push('neither booked nor listed');
      if (
        status !== 'SUCCEEDED' &&
        status !== 'NOT_RECEIVED' &&
        !sent.some(({ state }) => state === 'failed')
      )
        wrong.push('released without a failure');
      if (problem === 'unknown-status' || problem === 'overdue' || problem === 'booking-failed')
        wrong.push(`still listed as ${problem}`);
      if (!hasMoved && status === 'SUCCEEDED') wrong.push('booked without money');
    }
    const booked = rows.filter(({ status }) => status === 'SUCCEEDED').length;
    wrong.push(
      ...(this.scenario.flow === 'payouts'
        ? await this.#judgeAccount(booked)
        : await this.#judgeInvoice(booked)),
    );
    if (this.#hook === 'writing') wrong.push(...(await this.#judgeHook(rows as Payout[], booked)));
    return {
      wrong: wrong.map((what) => `${this.id}: ${what}`),
      conflicts: rows.filter(({ problem }) => problem === 'conflict').length,
    };
  }

  async #judgeHook(rows: Payout[], booked: number): Promise<string[]> {
    const { cents } = await this.world.db.findOneByOrFail(BankAccount, { id: `fees_${this.id}` });
    const marked = rows.filter(({ iban }) => iban.endsWith('00 confirmed')).length;
    return cents === booked && marked === booked
      ? []
      : [`${cents} fees and ${marked} marks after ${booked} payouts`];
  }

  async #judgeAccount(booked: number): Promise<string[]> {
    const { cents } = await this.world.db.findOneByOrFail(BankAccount, { id: this.id });
    return cents === OPENING_CENTS - booked * CENTS ? [] : [`${cents} cents after ${booked} payouts`];
  }

  async #judgeInvoice(booked: number): Promise<string[]> {
    const { status } = await this.world.db.findOneByOrFail(Invoice, { id: this.id });
    const allowed = [['READY', 'VOID'], ['SETTLED']][booked] ?? [];
    if (!allowed.includes(status)) return [`${status} after ${booked} payments`];
    if (status !== 'READY') return [];
    const { error } = await this.world.survivor.send(this.#request('last')).outcome;
    return error?.includes('Conflict') ? [`locked out: ${error}`] : [];
  }

  #request(requestId: string): Command {
    if (this.scenario.flow === 'checkouts') return { call: 'checkouts.open', args: [this.id, requestId] };
    const iban = seededRandom(`${this.id} ${requestId}`)() < 0.5 ? 'DE00' : 'FR00';
    return { call: 'payouts.start', args: [{ subjectId: this.id, requestId, iban, cents: CENTS }] };
  }

  #finishAtProvider(state: 'paid' | 'failed'): void {
    this.#replaceState('in_review', 'open');
    for (const provider of this.world.providers)
      for (const payment of this.#paymentsAt(provider)) provider.finish(payment, state);
  }

  #replaceState(from: string, state: string): void {
    for (const payment of this.#payments) if (payment.state === from) Object.assign(payment, { state });
  }

  /**
   * Moves the payments' timestamps back, so that they are due for a check. It skips rows that a paused transaction has
   * locked.
   */
  async #age(): Promise<PendingPayment[]> {
    for (const { id } of await this.#rows())
      await this.world.db.transaction('READ COMMITTED', async (manager) => {
        const rows = manager.getRepository<PendingPayment>(this.#entity);
        const [row] = await rows.find({
          where: { id },
          lock: { mode: 'pessimistic_write', onLocked: 'skip_locked' },
        });
        if (row)
          await rows.update(
            { id },
            {
              createdAtMs: row.createdAtMs - AGE_MS,
              checkAtMs: row.checkAtMs && row.checkAtMs - 100 * AGE_MS,
            },
          );
      });
    return this.#rows();
  }

  #rows(): Promise<PendingPayment[]> {
    return this.world.db.findBy<PendingPayment>(this.#entity, { subjectId: this.id });
  }

  get #hook() {
    return 'hook' in this.scenario ? this.scenario.hook : undefined;
  }

  get #entity() {
    return this.scenario.flow === 'payouts' ? Payout : Checkout;
  }

  get #payments() {
    return this.world.providers.flatMap((provider) => this.#paymentsAt(provider));
  }

  #paymentsAt({ payments }: MockProvider) {
    return payments.filter(({ description }) => description.endsWith(` ${this.id}`));
  }
}
