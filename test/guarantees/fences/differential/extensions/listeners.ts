// The application's entity listeners and subscribers. Each records its event, and then does what the generator has chosen.
import { AsyncLocalStorage } from 'node:async_hooks';
import { setImmediate } from 'node:timers/promises';

import * as typeorm from 'typeorm';
import type { EntityManager, EntitySubscriberInterface, ObjectLiteral, UpdateEvent } from 'typeorm';

import { Address, Invoice, InvoiceLine } from '../../../../support/invoices.js';
import { Note } from '../calls.js';
import { position } from '../run-program.js';
import { APPLICATION_STATEMENT, summaryOf } from '../statement-log.js';
import { Payer, Receipt } from './model.js';
import { type Recorder, withoutComment } from './recorder.js';

export const DECORATORS = [
  'AfterLoad',
  'BeforeInsert',
  'AfterInsert',
  'BeforeUpdate',
  'AfterUpdate',
  'BeforeRemove',
  'AfterRemove',
  'BeforeSoftRemove',
  'AfterSoftRemove',
  'BeforeRecover',
  'AfterRecover',
] as const;

export const SUBSCRIBER_METHODS = [
  ...DECORATORS.map(
    (name) => name.replace(/^./, (first) => first.toLowerCase()) as Uncapitalize<typeof name>,
  ),
  'beforeQuery',
  'afterQuery',
  'beforeTransactionStart',
  'afterTransactionStart',
  'beforeTransactionCommit',
  'afterTransactionCommit',
  'beforeTransactionRollback',
  'afterTransactionRollback',
] as const;

export type Hook = (typeof DECORATORS | typeof SUBSCRIBER_METHODS)[number];

export const CHANGES = ['records', 'changes a value', 'changes a value later'] as const;
export const EFFECTS = ['throws', 'throws later', 'writes a note', 'writes a fenced row'] as const;
export type Action = (typeof CHANGES | typeof EFFECTS)[number];

export const TARGETS = { Invoice, InvoiceLine, Payer, Receipt };

export interface Listening {
  readonly hooks: Partial<Record<Hook, Action>>;
  /** Without it, the subscriber gets the events of all entities. */
  readonly listenTo?: keyof typeof TARGETS;
  /** The decorators are on the embedded address, and not on the entities. */
  readonly isEmbedded?: boolean;
}

type AnyEvent = UpdateEvent<ObjectLiteral> & { query?: string; success?: boolean; entityId?: unknown };

/** Entity listeners get no manager, so applications keep that of the running call in their async context. */
export const currentManager = new AsyncLocalStorage<EntityManager>();

export class Listeners {
  /** An effect happens once in a program. Several would race with each other, even without the guard. */
  isEffectDue = false;

  constructor(
    private readonly listening: Listening,
    private readonly recorder: Recorder,
  ) {}

  /** The DataSource that `connect` initializes gets the entity listeners. Later ones do not. */
  async declaredDuring<T>(connect: () => Promise<T>): Promise<T> {
    const { hooks, isEmbedded } = this.listening;
    const { entityListeners } = typeorm.getMetadataArgsStorage();
    const declared = entityListeners.length;
    for (const hook of DECORATORS.filter((name) => hooks[name]))
      for (const { prototype } of isEmbedded ? [Address] : Object.values(TARGETS)) {
        const handle = (row: ObjectLiteral) => this.#handle(hook, row, row, currentManager.getStore());
        Object.defineProperty(prototype, `on${hook}`, {
          configurable: true,
          value(this: ObjectLiteral) {
            return handle(this);
          },
        });
        typeorm[hook]()(prototype, `on${hook}`);
      }
    return connect().finally(() => entityListeners.splice(declared));
  }

  subscribers(): EntitySubscriberInterface[] {
    const { hooks, listenTo } = this.listening;
    const methods = SUBSCRIBER_METHODS.filter((name) => hooks[name]).map((hook) => [
      hook,
      (...args: AnyEvent[]) => this.#receive(hook, args.at(-1) as AnyEvent),
    ]);
    if (methods.length === 0) return [];
    return [{ ...Object.fromEntries(methods), ...(listenTo && { listenTo: () => TARGETS[listenTo] }) }];
  }

  #receive(hook: Hook, event: AnyEvent): unknown {
    const { entity, databaseEntity, entityId, success, queryRunner } = event;
    const sql = event.query && withoutComment(event.query);
    const statement = sql && APPLICATION_STATEMENT.test(sql) ? summaryOf(sql) : undefined;
    if (sql && !statement) return undefined;
    const carried = {
      of: event.metadata?.name,
      entity,
      databaseEntity,
      entityId,
      statement,
      success,
      columns: event.updatedColumns?.map(({ propertyPath }) => propertyPath),
      relations: event.updatedRelations?.map(({ propertyPath }) => propertyPath),
      inTransaction: queryRunner.isTransactionActive,
      data: queryRunner.data,
    };
    return this.#handle(hook, carried, entity, event.manager);
  }

  #handle(hook: Hook, carried: object, row?: ObjectLiteral, manager?: EntityManager): unknown {
    // Before the first request, the events are those of the guard's self-test.
    if (!this.recorder.tenant) return undefined;
    this.recorder.note(hook, carried);
    const action = this.listening.hooks[hook];
    if (action === 'changes a value') return change(row, hook);
    if (action === 'changes a value later') return later(() => change(row, hook));
    if (action === 'records' || !this.isEffectDue) return undefined;
    this.isEffectDue = false;
    if (action === 'throws') return veto(hook);
    if (action === 'throws later') return later(() => veto(hook));
    return action === 'writes a note'
      ? manager?.increment(Note, { id: 'b' }, 'count', 1)
      : manager?.update(Payer, { id: 'a' }, { text: hook });
  }
}

/**
 * Like hashing a password, this shows if it runs twice. With the call's number, it never restores the stored value. Such
 * a write without a change would raise the version only with the guard, which is a known limit.
 */
function change(row: ObjectLiteral | undefined, hook: Hook): void {
  if (typeof row !== 'object') return;
  for (const column of ['status', 'text', 'city'])
    if (typeof row[column] === 'string')
      row[column] += `+${hook.replace(/(?!^)[a-z]/g, '')}${position.getStore()?.call}`;
}

/** TypeORM waits only for an `instanceof Promise`. In Jest, the promises of Node's own modules are none. */
async function later(work: () => void): Promise<void> {
  await setImmediate();
  work();
}

function veto(hook: Hook): never {
  throw new RangeError(`${hook} objects.`);
}
