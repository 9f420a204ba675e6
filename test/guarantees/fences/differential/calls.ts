// The TypeORM calls that generated programs are made of. programs.ts picks them by name, and run-program.ts makes them.
import { Column, Entity, PrimaryColumn, type EntityManager, type EntityTarget } from 'typeorm';

import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import type { Owner } from '../../../support/owners.js';
import { writePaths } from '../write-paths/write-paths.js';

/** Not fenced. */
@Entity()
export class Note {
  @PrimaryColumn({ type: 'varchar', length: 60 })
  id!: string;

  @Column({ type: 'int', default: 0 })
  count!: number;
}

export const ENTITIES = [Invoice, InvoiceLine, Label, Note];

/** @param id of an invoice and of a note @param n unique in the program, so that each write leaves its own trace */
export type Call = (manager: EntityManager, id: string, n: number) => Promise<unknown>;

/** Without the SELECT by which `insert()` reads default values. */
function insert(manager: EntityManager, entity: EntityTarget<object>, values: object): Promise<unknown> {
  return manager.createQueryBuilder().insert().into(entity).values(values).updateEntity(false).execute();
}

/** One statement each. */
export const READS = {
  'find the invoice': (m, id) => m.findOneBy(Invoice, { id }),
  'count its lines': (m, id) => m.countBy(InvoiceLine, { invoice: { id } }),
  'select it with SQL': (m, id) => m.query(`SELECT status, paid FROM invoice WHERE id = '${id}'`),
  'find the note': (m, id) => m.findOneBy(Note, { id }),
} satisfies Record<string, Call>;

/** One statement each. They need no lock. */
export const UNFENCED_WRITES = {
  'increment the note': (m, id, n) => m.increment(Note, { id }, 'count', n),
  'set the note': (m, id, n) => m.update(Note, { id }, { count: n }),
  'set the note with SQL': (m, id, n) =>
    m.query(`UPDATE note SET count = ${n} WHERE id = '${id}'`).then(() => n),
  'insert a note': (m, id, n) => insert(m, Note, { id: `${id}${n}`, count: n }),
} satisfies Record<string, Call>;

/** One statement each, by primary key. */
export const ROW_WRITES = {
  debit: (m, id, n) => m.decrement(Invoice, { id }, 'paid', n),
  'set the amount': (m, id, n) => m.update(Invoice, { id }, { paid: n }),
  'double the amount': (m, id) =>
    m
      .createQueryBuilder()
      .update(Invoice)
      .set({ paid: () => 'paid * 2' })
      .where('id = :id', { id })
      .execute(),
  'settle if ready': (m, id) => m.update(Invoice, { id, status: 'READY' }, { status: 'SETTLED' }),
  'soft-delete': (m, id) => m.softDelete(Invoice, { id }),
  restore: (m, id) => m.restore(Invoice, { id }),
} satisfies Record<string, Call>;

/** One statement each. On MariaDB they take gap locks, so two of them on separate connections may deadlock. */
export const RANGE_WRITES = {
  'rename its lines': (m, id, n) => m.update(InvoiceLine, { invoice: { id } }, { text: `renamed ${n}` }),
  'delete its lines': (m, id) => m.delete(InvoiceLine, { invoice: { id } }),
  'insert a line': (m, id, n) => insert(m, InvoiceLine, { invoice: { id }, text: `line ${n}` }),
} satisfies Record<string, Call>;

/** Several statements each, by primary key. */
export const SAVES = {
  'load, add and save': async (m, id, n) => {
    const invoice = await m.findOneOrFail(Invoice, { where: { id }, withDeleted: true });
    invoice.paid += n;
    return m.save(invoice);
  },
  'save unchanged': async (m, id) =>
    m.save(await m.findOneOrFail(Invoice, { where: { id }, withDeleted: true })),
  'save notes in chunks': (m, id, n) => m.save(Note, [{ id, count: n }, { id: `${id}${n}` }], { chunk: 1 }),
  'save the note': (m, id, n) => m.save(Note, { id, count: n }),
} satisfies Record<string, Call>;

/** One statement each. It succeeds, and then the call fails. */
export const LOOKUP_FAILURES = {
  'require a missing note': (m) => m.findOneByOrFail(Note, { id: 'missing' }),
  'require a missing invoice': (m) => m.findOneByOrFail(Invoice, { id: 'missing' }),
} satisfies Record<string, Call>;

/** One statement each, which the database rejects. On PostgreSQL that aborts the transaction. */
export const DATABASE_FAILURES = {
  'insert a duplicate note': (m, id) => m.insert(Note, { id }),
  'set the status to NULL': (m, id) => m.update(Invoice, { id }, { status: () => 'NULL' }),
} satisfies Record<string, Call>;

/** Each guarded path of `writePaths`, after the writes that prepare its row. `fenced()` needs a guard, and only forwards its calls. */
export const WRITE_PATHS: Record<string, Call> = Object.fromEntries(
  writePaths
    .filter(({ is, name }) => is === 'guarded' && !name.startsWith('fenced('))
    .map(({ name, given, write }) => [
      name,
      async (manager, id) => {
        await given?.(ownerOn(manager), id);
        return write(ownerOn(manager), id);
      },
    ]),
);

/** Makes a write path use `manager`, so that it runs in the program's transaction. */
function ownerOn(manager: EntityManager): Owner {
  const repository = (entity: EntityTarget<object>) => manager.getRepository(entity);
  const dataSource = {
    manager,
    getRepository: repository,
    createQueryBuilder: () => manager.createQueryBuilder(),
    transaction: (work: (inner: EntityManager) => Promise<unknown>) => manager.transaction(work),
  };
  return { dataSource, repository } as unknown as Owner;
}

export const CALLS: Record<string, Call> = {
  ...READS,
  ...UNFENCED_WRITES,
  ...ROW_WRITES,
  ...RANGE_WRITES,
  ...SAVES,
  ...LOOKUP_FAILURES,
  ...DATABASE_FAILURES,
  ...WRITE_PATHS,
};
