// Generates the payment methods that people write: with or without a reservation, a set-up step, a fallback or a mail, and
// with each way to handle a refusal.

import { type Attempt, CurrentAttempt, Idempotent, Locked, UndoneError } from 'nestjs-distributed-lock';

import type { Dice } from '../../../../../simulation/world/dice.js';
import { Declined, RateLimited } from '../provider.js';
import { type Books, LEASE_MS, type Request, type World } from './world.js';

export const PRICE = 100;

class SoldOut extends Error {}

export function generateProgram(dice: Dice) {
  return {
    provider: dice.pick(['keys', 'keys', 'look-up', 'neither'] as const),
    /** Whether the method has a set-up step. `nested` means two set-up steps, one inside the other. */
    setUp: dice.pick(['none', 'none', 'step', 'step', 'nested'] as const),
    /**
     * True if the method debits the amount up front, as a reservation. If false, it first checks that the invoice is
     * open (unless the attempt is resumed), and debits in its booking transaction.
     */
    reserves: dice.chance(0.75),
    /** The option in which the method lists the error classes of its refusals, if any. */
    classes: dice.pick(['refusals', 'refusals', 'classes', 'nowhere'] as const),
    recognizes: dice.pick(['by class', 'by class', 'by message'] as const),
    fallback: dice.pick(['none', 'none', 'none', 'wallet', 'mail'] as const),
    onRefusal: dice.pick(['rethrow', 'rethrow', 'map', 'return', 'undo'] as const),
    /** Whether the method can find the item sold out after the charge, and then voids the charge. */
    voids: dice.chance(0.2),
    /** How the booking fails if the item is sold out. The method then voids the charge, and throws `UndoneError`. */
    bookingFails: dice.pick(['never', 'never', 'by throwing', 'at COMMIT'] as const),
    /** Whether the method also voids the charge after a booking error other than "sold out". */
    undoesAnyError: dice.chance(0.3),
    mails: dice.pick(['none', 'one', 'two in parallel'] as const),
    keyPerTry: dice.chance(0.5),
    recover: dice.chance(0.8),
    /**
     * Whether a second transaction books a seat in parallel with the booking. The seat is sold out whenever the item
     * is.
     */
    booksSeat: dice.chance(0.5),
  };
}

export type Program = ReturnType<typeof generateProgram>;

/** What the test changes and observes while the program runs. */
export interface Stage {
  /** The name of the step or transaction that a simulated deploy has renamed, if any. */
  renamed: string | undefined;
  isSoldOut: boolean;
  /** The steps that the latest run of each key has reached. */
  readonly reached: Map<string, Set<string>>;
  /**
   * For each key, the steps and transactions that were called in its latest run (`latest`), and in any of its runs
   * (`ever`).
   */
  readonly called: Map<string, { readonly latest: Set<string>; readonly ever: Set<string> }>;
  /** True if the seat's transaction has run after the same call had already voided its charge. */
  hasSeatAfterVoid: boolean;
}

export function compile(program: Program, world: World, stage: Stage) {
  const refusals = [Declined, RateLimited];
  const isRefusal = (error: unknown) => error instanceof Declined || error instanceof RateLimited;
  const recognizes =
    program.recognizes === 'by class'
      ? isRefusal
      : (error: unknown) => /^(declined|too many requests)$/.test((error as Error).message);
  const honoursKeys = program.provider === 'keys';
  const rules = {
    onUnknown: ({ keys: 'rerun', 'look-up': world.lookUp, neither: 'reject' } as const)[program.provider],
    keyTtlMs: Infinity,
    isStoredRefusal: (error: unknown) => honoursKeys && error instanceof Declined,
    ...(program.classes === 'refusals' ? { refusals } : { isRefusal }),
  };
  const classes = Object.fromEntries(refusals.map((type) => [type.name, { type }]));
  const options = { recover: program.recover, ...(program.classes === 'classes' && { classes }) };

  const voidedKeys = new Set<string>();

  async function pay(request: string, card: string, attempt: Attempt) {
    const reached = new Set<string>();
    stage.reached.set(attempt.key, reached);
    const called = {
      latest: new Set<string>(),
      ever: stage.called.get(attempt.key)?.ever ?? new Set<string>(),
    };
    stage.called.set(attempt.key, called);
    const call = (name: string) => (called.latest.add(name), called.ever.add(name), name);
    if (!attempt.resumed) voidedKeys.delete(attempt.key);
    const named = (name: string) => (name === stage.renamed ? `new ${name}` : name);
    const step = (name: string, input: Request, before?: () => Promise<unknown>) => {
      reached.add(named(name));
      const send = async (given: Request, key: string) => {
        await before?.();
        return world.send(given, key, honoursKeys);
      };
      return attempt.step(call(named(name)), input, send, rules);
    };
    const write = <T>(name: string, work: (books: Books) => T) =>
      attempt.transaction(call(named(name)), work);
    const release = async () => {
      if (program.reserves)
        await write('release', (books) =>
          Object.assign(books, { status: 'OPEN', debited: books.debited - PRICE }),
        );
    };

    await world.callOutside('read');
    if (!program.reserves && world.books.status !== 'OPEN' && !attempt.resumed) throw new Error('conflict');
    if (program.setUp !== 'none')
      await step(
        'customer',
        { amount: 0 },
        async () => program.setUp === 'nested' && step('token', { amount: 0 }),
      );
    if (program.reserves)
      await write('reserve', (books) => {
        if (books.status !== 'OPEN') throw new Error('conflict');
        Object.assign(books, { status: 'PAYING', debited: books.debited + PRICE });
      });
    try {
      await step('charge', { amount: PRICE, card }).catch((error: unknown) => {
        if (program.fallback !== 'wallet' || !recognizes(error)) throw error;
        return step('wallet', { amount: PRICE, card: card.replace(/^bad card, /, '') });
      });
    } catch (error) {
      if (!recognizes(error)) throw error;
      await release();
      if (program.fallback === 'mail') await step('regret', { amount: 0 });
      if (program.onRefusal === 'return') return `declined ${request}`;
      if (program.onRefusal === 'undo') throw new UndoneError(error);
      throw program.onRefusal === 'map' ? new Error('payment required') : error;
    }
    if (program.voids && (await write('take', () => stage.isSoldOut))) {
      await step('void', { amount: -PRICE });
      await release();
      throw new UndoneError(new Error('sold out'));
    }
    let isFull = false;
    const bookSeat = () =>
      write('seat', async () => {
        await world.callOutside('read');
        stage.hasSeatAfterVoid ||= voidedKeys.has(attempt.key);
        if (isFull) throw new SoldOut('no seat');
      });
    try {
      const booking = write('book', (books) => {
        isFull = stage.isSoldOut && program.bookingFails === 'by throwing';
        if (isFull) throw new SoldOut('sold out');
        if (stage.isSoldOut && program.bookingFails === 'at COMMIT')
          books.violation = new SoldOut('duplicate key');
        Object.assign(books, { status: 'PAID', bookings: books.bookings + 1 });
        if (!program.reserves) books.debited += PRICE;
      });
      await Promise.all([booking, program.booksSeat && !program.undoesAnyError && bookSeat()]);
    } catch (error) {
      if (program.bookingFails === 'never' || !(program.undoesAnyError || error instanceof SoldOut))
        throw error;
      if (world.faultRate > 0) world.faultRate = 0.25; // Few programs get here, so more of them must meet a fault.
      await step('void', { amount: -PRICE }, async () => voidedKeys.add(attempt.key));
      await release();
      throw new UndoneError(new Error(`booking failed ${program.bookingFails}`));
    }
    const mail = (to: string) => step(`mail ${to}`, { amount: 0 }).then(() => write(`note ${to}`, () => to));
    await Promise.all({ none: [], one: ['a'], 'two in parallel': ['a', 'b'] }[program.mails].map(mail));
    return 'paid';
  }

  class Shop {
    @Idempotent(program.keyPerTry ? 'payment:<id>:<request>' : 'payment:<id>', options)
    @Locked('invoice:<id>', { ttlMs: LEASE_MS })
    async pay(id: string, request: string, card: string, @CurrentAttempt() attempt?: Attempt) {
      return pay(`${id} ${request}`, card, attempt!);
    }

    /** A second method on the same lock. It voids the invoice, or pays it from a voucher. */
    @Locked('invoice:<id>', { ttlMs: LEASE_MS })
    async close(id: string, status: 'VOID' | 'PAID') {
      if (world.books.status !== 'OPEN') throw new Error(`conflict on ${id}`);
      world.books = { ...world.books, status, bookings: world.books.bookings + Number(status === 'PAID') };
    }
  }
  return new Shop();
}
