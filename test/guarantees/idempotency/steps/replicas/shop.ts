import { setTimeout as pause } from 'node:timers/promises';

import { eventually, until } from '../../../../support/eventually.js';
import { seededRandom } from '../../../../support/seed.js';
import type { Client, Evidence } from './checker.js';
import type { Deployment, Replica } from './deployment.js';
import { keyOf, KINDS, LEASE_MS, type Order, PRICE, REFUNDS, type Told } from './orders.js';

const INVOICES_PER_ROUND = 9;
const OUTAGE_MS = 2 * LEASE_MS;
const RETRIES = 3;
/** Only a failing run waits this long. */
const LIMIT_MS = 300_000;

/** Each strikes when the provider has processed a request of `replica`, and has not responded yet. */
export const STRIKES: Record<string, (deployment: Deployment, replica: Replica) => Promise<void>> = {
  kill: (deployment, replica) => (replica.signal('SIGKILL'), deployment.replace(replica)),
  redeploy: (deployment, replica) => (replica.signal('SIGTERM'), deployment.replace(replica)),
  stop: (_, replica) => (replica.signal('SIGSTOP'), pause(OUTAGE_MS).then(() => replica.signal('SIGCONT'))),
  'cut the store': ({ toStore }) => (toStore.cut(), pause(OUTAGE_MS).then(() => toStore.heal())),
  'freeze the store': ({ toStore }) => (toStore.freeze(), pause(OUTAGE_MS).then(() => toStore.heal())),
  'mute the database': ({ toDatabase }) => (
    toDatabase.dropReplies(3, 4),
    pause(OUTAGE_MS).then(() => toDatabase.heal())
  ),
};

/** The clients and the operator of one deployment. */
export class Shop {
  readonly clients: Client[] = [];
  #invoices = 0;

  constructor(private readonly deployment: Deployment) {}

  async newInvoice(id: string) {
    await this.deployment.sql.query('INSERT INTO invoice (id) VALUES ($1)', [id]);
    return id;
  }

  newClient(invoice: string, card: 'good' | 'bad' | 'wallet', amount = PRICE) {
    const client: Client = { invoice, amount, card: `${card}-${this.clients.length}`, responses: [] };
    this.clients.push(client);
    return client;
  }

  async send({ responses, ...order }: Client, random = Math.random) {
    const { replicas, provider } = this.deployment;
    const replica = replicas[Math.floor(random() * replicas.length)]!;
    const told = await replica.ready
      .then(() => replica.do('send', order))
      .catch((): Told => ({ outcome: 'unknown', why: 'no response' }));
    responses.push({ ...told, transfers: provider.transfers.length });
    return told.outcome;
  }

  /** New invoices, and one strike while their clients are at work. */
  async round(strike: string, random: () => number) {
    const { deployment } = this;
    const clients = await this.newClients(random);
    let requests = Math.floor(random() * 12);
    let struck: Promise<void> | undefined;
    const strikeAt = (replica: Replica) => (struck ??= STRIKES[strike]!(deployment, replica));
    deployment.provider.onRequest = (pid) => {
      const replica = deployment.replicas.find((one) => one.pid === pid);
      if (replica && requests-- <= 0) void strikeAt(replica);
    };
    await this.shop(clients);
    await strikeAt(deployment.replicas[0]!);
  }

  /** Every second client retries. */
  async shop(clients: readonly Client[], retries = RETRIES) {
    await Promise.all(clients.map((client, i) => this.#shop(client, i % 2 === 0 ? retries : 0)));
  }

  async newClients(random: () => number) {
    const clients: Client[] = [];
    for (let i = 0; i < INVOICES_PER_ROUND; i += 1) {
      const invoice = await this.newInvoice(`${KINDS[i % KINDS.length]}.${(this.#invoices += 1)}`);
      const card = () => (random() < 0.3 ? 'bad' : 'good');
      // The last three invoices count as paid long ago. Of the others, some have two payers at the same time.
      if (i >= INVOICES_PER_ROUND - KINDS.length)
        clients.push(...REFUNDS.map((amount) => this.newClient(invoice, 'good', amount)));
      else
        clients.push(
          ...Array.from({ length: random() < 0.5 ? 1 : 2 }, () => this.newClient(invoice, card())),
          ...(random() < 0.5 ? [this.newClient(invoice, 'wallet')] : []),
        );
    }
    return clients;
  }

  /** Waits until only an operator could change anything, and returns what is listed then. */
  untilRecovered() {
    const { replicas, provider } = this.deployment;
    return eventually(async () => {
      const before = provider.transfers.length;
      // A first attempt is listed only once its lease has ended. That holds for a killed replica's too.
      await pause(LEASE_MS);
      const listed = await replicas[0]!.do('unfinished');
      const recovering = listed.filter(
        ({ reason, stepKey }) => !reason && !provider.stored500s.has(stepKey!),
      );
      expect([recovering, provider.delayed, provider.transfers.length]).toEqual([[], 0, before]);
      return listed;
    }, LIMIT_MS);
  }

  /** Sends a good card for each order that is neither paid nor listed, until the response is definite. */
  async payTheRest() {
    const { provider, sql } = this.deployment;
    const listed = await this.untilRecovered();
    const purposeOf = ({ invoice, amount }: Omit<Order, 'card'>) => `${invoice} ${amount}`;
    const orders = new Map(this.clients.map((order) => [purposeOf(order), order]));
    const waiting = this.clients.filter((client) => listed.some(({ key }) => key === keyOf(client)));
    const fromWallet = await sql.query(
      `SELECT id AS invoice, ${PRICE} AS amount FROM invoice WHERE "fromWallet" > 0`,
    );
    for (const order of [...provider.transfers, ...waiting, ...fromWallet]) orders.delete(purposeOf(order));
    for (const { invoice, amount } of orders.values()) {
      const client = this.newClient(invoice, 'good', amount);
      await until(
        `a definite response for ${invoice}`,
        async () => !isTransient(await this.send(client), client),
        LIMIT_MS,
      );
    }
  }

  /** Does what an operator does with the provider's statement. */
  async resolveAll() {
    const { replicas, provider } = this.deployment;
    const resolveListed = async () => {
      const listed = await this.untilRecovered();
      for (const call of listed)
        await replicas[1]!.do(
          'resolve',
          call,
          provider.transfers.find(({ key }) => key === call.stepKey)?.id,
        );
      return listed.length === 0;
    };
    await until('an empty list', resolveListed, LIMIT_MS);
  }

  async evidence(): Promise<Evidence> {
    const { provider, sql } = this.deployment;
    const listed = await this.untilRecovered();
    const { transfers, receipts, stored500s } = provider;
    const invoices = await sql.query('SELECT * FROM invoice');
    return { transfers, receipts, stored500s, invoices, clients: this.clients, listed };
  }

  async #shop(client: Client, retries: number) {
    const random = seededRandom(client.card);
    // A wallet comes later, when a card's call may be unfinished.
    await pause(random() * (client.card.startsWith('wallet') ? 2_000 : 400));
    while ((await this.send(client, random)) !== 'done' && retries-- > 0) await pause(random() * 600);
  }
}

/** What a slow machine can cause without any fault. */
function isTransient(outcome: Told['outcome'], { responses }: Client) {
  const { why } = responses.at(-1)!;
  return outcome !== 'done' && /LEASE|UNFINISHED|UNAVAILABLE|IN_PROGRESS|LOCK_TIMEOUT|FENCED_OUT/.test(why);
}
