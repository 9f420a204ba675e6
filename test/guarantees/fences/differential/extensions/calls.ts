// The calls of programs with extensions: each write path, writes of each form of values, and each find option.
import { type EntityManager, type FindManyOptions, In, type ObjectLiteral, type Repository } from 'typeorm';

import { Invoice, InvoiceLine } from '../../../../support/invoices.js';
import { type Call, DATABASE_FAILURES, SAVES, UNFENCED_WRITES, WRITE_PATHS } from '../calls.js';
import { Payer, Receipt, Reminder } from './model.js';
import { tenantExpression } from './wrappers.js';

type Rows = Repository<ObjectLiteral>;

class Dto {}

/** TypeORM calls listeners only on an instance of the entity. */
const FORMS: Record<string, (rows: Rows, values: ObjectLiteral) => ObjectLiteral> = {
  'an instance': (rows, values) => rows.create(values),
  'a plain object': (_rows, values) => values,
  'a DTO': (_rows, values) => Object.assign(new Dto(), values),
};

interface Write {
  readonly name: string;
  /** Whether the values include the columns that identify the row and its lock. */
  readonly hasKey?: boolean;
  readonly only?: readonly unknown[];
  readonly run: (rows: Rows, values: ObjectLiteral, id: string) => Promise<unknown>;
}

const VALUE_WRITES: readonly Write[] = [
  { name: 'update', run: (rows, values, id) => rows.update({ id }, values) },
  {
    name: 'build an update of',
    only: [Invoice],
    run: (rows, values, id) => rows.createQueryBuilder().update().set(values).where({ id }).execute(),
  },
  { name: 'save', hasKey: true, run: (rows, values) => rows.save(values) },
  { name: 'upsert', hasKey: true, run: (rows, values) => rows.upsert(values, ['id']) },
  {
    name: 'delete and insert',
    hasKey: true,
    only: [Payer, Receipt],
    run: (rows, values, id) => rows.delete({ id }).then(() => rows.insert(values)),
  },
  { name: 'remove', hasKey: true, only: [Payer, Receipt], run: (rows, values) => rows.remove(values) },
  { name: 'soft-remove', hasKey: true, only: [Receipt], run: (rows, values) => rows.softRemove(values) },
  {
    name: 'recover',
    hasKey: true,
    only: [Receipt],
    run: (rows, values, id) => rows.softDelete({ id }).then(() => rows.recover(values)),
  },
];

function* valueWrites(): Iterable<[string, Call]> {
  for (const { name, hasKey, only, run } of VALUE_WRITES)
    for (const entity of [Invoice, Payer, Receipt].filter((one) => only?.includes(one) ?? true))
      for (const [form, make] of Object.entries(FORMS))
        yield [
          `${name} ${entity.name} with ${form}`,
          async (manager, id, n) => {
            const rows = manager.getRepository<ObjectLiteral>(entity);
            const values = make(rows, {
              ...(hasKey && (entity === Receipt ? { id, invoice: id } : { id })),
              ...(entity === Invoice ? { status: `s${n}`, address: { city: `c${n}` } } : { text: `t${n}` }),
            });
            // The caller can see what a listener has done to its object. But an update works on a copy of all values
            // other than an entity, on purpose, because programs share them.
            const isCopied = !hasKey && form !== 'an instance';
            return { result: await run(rows, values, id), values: isCopied ? undefined : values };
          },
        ];
}

const relations = { lines: true, labels: true };

/** Values for each option of `find()`. Only TypeORM 0.3 has `join`; TypeORM 1 rejects it. */
export const FIND_OPTIONS: Record<keyof FindManyOptions | 'join', readonly object[]> = {
  cache: [{ cache: 1 }],
  comment: [{ comment: 'UPDATE invoice' }],
  join: [{ join: { alias: 'i', leftJoinAndSelect: { lines: 'i.lines' } } }],
  loadEagerRelations: [{ loadEagerRelations: false }],
  loadRelationIds: [
    { loadRelationIds: true },
    { loadRelationIds: { relations: ['lines'], disableMixedMap: true } },
  ],
  lock: [
    { lock: { mode: 'pessimistic_write' }, transaction: true },
    { lock: { mode: 'optimistic', version: 1 } },
  ],
  order: [{ order: { paid: 'DESC' } }],
  relationLoadStrategy: [{ relationLoadStrategy: 'query', relations: { lines: true } }],
  relations: [{ relations }, { relations: { lines: { invoice: true } } }],
  select: [{ select: { status: true } }, { select: { id: true, lines: { text: true } }, relations }],
  skip: [{ skip: 1, take: 1 }],
  take: [{ take: 1, relations }],
  transaction: [{ transaction: true }],
  where: [{ where: [{ id: In(['a']) }, { lines: { text: 'first' } }] }],
  withDeleted: [{ withDeleted: true }],
};

function* finds(): Iterable<[string, Call]> {
  const find = (entity: new () => object, options: object): [string, Call] => [
    `find ${entity.name} with ${JSON.stringify(options)}`,
    async (manager: EntityManager, id) => {
      const rows = manager.getRepository<ObjectLiteral>(entity);
      const ordered = { order: { id: 'ASC' }, ...options } as const;
      const one = await rows.findOne({
        where: entity === InvoiceLine ? { invoice: { id } } : { id },
        ...ordered,
      });
      return 'lock' in options ? one : { one, all: await rows.findAndCount(ordered) };
    },
  ];
  for (const options of Object.values(FIND_OPTIONS).flat()) yield find(Invoice, options);
  for (const options of [{}, { loadEagerRelations: false }, { loadRelationIds: true }])
    yield find(Reminder, options);
  yield find(InvoiceLine, { loadRelationIds: true });
  yield find(Receipt, {});
}

export const READS: Record<string, Call> = {
  ...Object.fromEntries(finds()),
  'read beside a transaction': (m) => m.transaction(() => m.connection.manager.count(Reminder)),
  "read the session's tenant": (m) => m.query(`SELECT ${tenantExpression(m)} AS tenant FROM invoice_payer`),
};

export const CALLS: Record<string, Call> = {
  ...WRITE_PATHS,
  // With a column that no listener changes. In plain TypeORM, that change would throw.
  'update() with frozen values': (m, id, n) => m.update(Invoice, id, Object.freeze({ paid: n })),
  ...Object.fromEntries(valueWrites()),
  ...SAVES,
  ...UNFENCED_WRITES,
  ...DATABASE_FAILURES,
  ...READS,
  'update twice with one instance': (m, id) => {
    const payer = m.create(Payer, { text: 'twice' });
    return m.update(Payer, id, payer).then(() => m.update(Payer, id, payer));
  },
  "store the session's tenant": (m, id) => m.update(Payer, { id }, { text: () => tenantExpression(m) }),
};
