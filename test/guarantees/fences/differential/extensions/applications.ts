// Generates applications as plain data: their listeners, their wrappers, and the correct programs that they run.
import type { TestDatabase } from '../../../../support/databases.js';
import { seededRandom } from '../../../../support/seed.js';
import type { Step } from '../programs.js';
import { OWN_TRANSACTION } from '../trace.js';
import { CALLS, READS } from './calls.js';
import {
  type Action,
  CHANGES,
  DECORATORS,
  EFFECTS,
  type Hook,
  type Listening,
  SUBSCRIBER_METHODS,
  TARGETS,
} from './listeners.js';
import {
  CALL_WRAPPERS,
  PLACES,
  TENANT_WRAPPERS,
  TRANSACTION_WRAPPERS,
  VIEWS,
  type WRAPPERS,
} from './wrappers.js';

const MOMENTS = ['before the guard', 'after the guard'] as const;
export type Moment = (typeof MOMENTS)[number];

export interface Wrapping {
  readonly name: keyof typeof WRAPPERS;
  readonly place: (typeof PLACES)[number];
  readonly moment: Moment;
}

export interface Request {
  readonly under: 'its lock' | 'unfenced()' | 'no lock';
  readonly steps: readonly Step[];
}

export interface Application extends Listening {
  readonly subscribes: Moment;
  readonly wrappers: readonly Wrapping[];
  readonly view: keyof typeof VIEWS;
  readonly requests: readonly Request[];
}

const REQUESTS_PER_APPLICATION = 10;
export const APPLICATIONS_FOR_ALL_CALLS = Math.ceil(Object.keys(CALLS).length / REQUESTS_PER_APPLICATION);

const keysOf = <T extends object>(object: T) => Object.keys(object) as (keyof T & string)[];

/** Application number `index` of the current `SEED`. */
export function generateApplication(dialect: TestDatabase['dialect'], index: number): Application {
  return new Generator(dialect, index).application();
}

class Generator {
  readonly #random: () => number;

  constructor(
    private readonly dialect: TestDatabase['dialect'],
    private readonly index: number,
  ) {
    this.#random = seededRandom(`application ${dialect} ${index}`);
  }

  application(): Application {
    const hasSessions = this.dialect !== 'sqlite';
    const views = keysOf(VIEWS).filter((name) => hasSessions || name !== 'copied');
    const tenancy = hasSessions
      ? inTurn([...keysOf(TENANT_WRAPPERS), 'copied', undefined] as const, this.index)
      : undefined;
    const others = [...keysOf(CALL_WRAPPERS), ...(hasSessions ? keysOf(TRANSACTION_WRAPPERS) : [])];
    const names = [
      ...(tenancy && tenancy !== 'copied' ? [tenancy] : []),
      ...[...others, ...others].filter(() => this.#chance(0.15)),
    ];
    const view = tenancy === 'copied' ? tenancy : this.#chance(0.6) ? 'original' : this.#pick(views);
    // A wrapper on the driver would be copied too, and hide the copy's own runners even in plain TypeORM.
    const places = PLACES.filter((place) => place !== 'driver' || view !== 'copied');
    const listening = this.#listening();
    const readsWrite = Object.values(listening.hooks).includes('writes a fenced row');
    const requests = Array.from({ length: REQUESTS_PER_APPLICATION }, (_, i) => this.#request(i, readsWrite));
    return {
      ...listening,
      subscribes: this.#pick(MOMENTS),
      wrappers: prototypesFirst(
        names.map((name) => ({ name, place: this.#pick(places), moment: this.#pick(MOMENTS) })),
      ),
      view,
      requests,
    };
  }

  /** The guard takes other paths if nothing listens, so some applications have few hooks, or none. */
  #listening(): Listening {
    const [decorators, methods] = inTurn<[number, number]>(
      [
        [1, 1],
        [0, 0],
        [0.7, 0],
        [0, 0.7],
        [0.2, 0.2],
      ],
      this.index,
    );
    const chosen = [
      ...DECORATORS.filter(() => this.#chance(decorators)),
      ...SUBSCRIBER_METHODS.filter(() => this.#chance(methods)),
    ];
    const isEmbedded = decorators < 1 && this.#chance(0.25);
    const action = (hook: Hook, actions: readonly Action[]) => {
      const drawn = this.#pick(actions);
      // TypeORM 0.3 waits for both query hooks only on PostgreSQL.
      if (this.dialect !== 'postgres' && hook.endsWith('Query')) return 'records';
      return isSound(hook, drawn, isEmbedded) ? drawn : 'records';
    };
    const withEffect = this.#pick([...chosen, ...chosen.filter((hook) => /Update|Insert/.test(hook))]);
    return {
      hooks: Object.fromEntries(
        chosen.map((hook) => [hook, action(hook, hook === withEffect ? EFFECTS : CHANGES)]),
      ),
      listenTo: methods < 1 && this.#chance(0.4) ? this.#pick(keysOf(TARGETS)) : undefined,
      isEmbedded,
    };
  }

  #request(i: number, readsWrite: boolean): Request {
    // Consecutive applications go through all calls, and each gets some of every kind.
    const all = keysOf(CALLS);
    const first = inTurn(all, this.index + i * APPLICATIONS_FOR_ALL_CALLS);
    const names = this.#chance(0.3) ? [first, this.#pick(all)] : [first];
    const steps = names.map((call, n): Step => ({ kind: 'call', call, id: 'a', n: n + 1 }));
    const onlyReads = !readsWrite && names.every((name) => name in READS);
    const under = onlyReads && this.#chance(0.4) ? 'no lock' : this.#chance(0.15) ? 'unfenced()' : 'its lock';
    if (!names.some((name) => OWN_TRANSACTION.test(name)) && this.#chance(0.6)) return { under, steps };
    if (this.#chance(0.25)) steps.push({ kind: 'throw' });
    const style = this.#pick(['callback', 'runner', 'connected runner'] as const);
    return { under, steps: [{ kind: 'transaction', style, steps }] };
  }

  #pick<T>(values: readonly T[]): T {
    return values[Math.floor(this.#random() * values.length)] as T;
  }

  #chance(probability: number): boolean {
    return this.#random() < probability;
  }
}

/** In plain TypeORM, an application's wrapper on an instance would hide its own later patch of the prototype. */
function prototypesFirst(wrappers: Wrapping[]): Wrapping[] {
  return wrappers.sort((one, other) => PLACES.indexOf(other.place) - PLACES.indexOf(one.place));
}

function inTurn<T>(values: readonly T[], turn: number): T {
  return values[turn % values.length] as T;
}

/** False for what goes wrong in plain TypeORM too. */
function isSound(hook: Hook, action: Action, isEmbedded: boolean): boolean {
  const isDecorator = (DECORATORS as readonly Hook[]).includes(hook);
  // TypeORM does not wait for the listener of an embedded object.
  if (isDecorator && isEmbedded) return action === 'changes a value' || action === 'throws';
  // A listener cannot join the transaction of `save()`, so it could wait for that transaction's row.
  if (isDecorator) return action !== 'writes a fenced row';
  // After a failure here, TypeORM returns the connection with its transaction open.
  if (/TransactionStart/.test(hook)) return !action.startsWith('throws');
  return hook !== 'beforeTransactionRollback' || (CHANGES as readonly Action[]).includes(action);
}

/** Each application that lacks some of the extensions of this one. */
export function* simplerApplications(application: Application): Iterable<Application> {
  const { wrappers, view } = application;
  const hooks = Object.entries(application.hooks);
  const withHooks = (kept: typeof hooks) => ({ ...application, hooks: Object.fromEntries(kept) });
  if (hooks.length > 0) yield withHooks([]);
  if (view !== 'original') yield { ...application, view: 'original' };
  for (const omitted of wrappers)
    yield { ...application, wrappers: wrappers.filter((one) => one !== omitted) };
  if (hooks.length > 1)
    yield* [hooks.slice(0, hooks.length >> 1), hooks.slice(hooks.length >> 1)].map(withHooks);
}
