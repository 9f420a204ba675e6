// The ways to write one row. Each runs under the lock of `id`, and names the row in that spelling.
import { readAndFence, withExpectedLockToken } from 'nestjs-distributed-lock/typeorm';
import type { EntityManager, ObjectLiteral } from 'typeorm';

import { elsewhere } from '../../../support/owners.js';
import { accountKey, loanKey, type Model } from './model.js';

export interface Call extends Model {
  readonly manager: EntityManager;
  readonly id: string | number;
  readonly token: number;
  /** Runs `work` as the owner of the stored spelling. */
  readonly asRival: (work: (rival: Call) => Promise<unknown>) => Promise<unknown>;
}

export interface WritePath {
  readonly keyOf?: typeof loanKey;
  /** Runs first, under the stored spelling. The loan exists by then. */
  readonly prepare?: (call: Call) => Promise<unknown>;
  readonly write: (call: Call) => Promise<unknown>;
}

const PAID = { paid: 50 };
const accountOf = ({ id }: Call) => ({ branch: 1, isJoint: true, id });
const loanOf = ({ manager, Loan, id }: Call) => manager.findOneByOrFail(Loan, { id });
const paidLoan = async (call: Call) => Object.assign(await loanOf(call), PAID);
const withReceipt = (call: Call, row: object) => call.manager.save([row, new call.Receipt()]);
const addFee = ({ manager, Fee, id }: Call) => manager.insert(Fee, { loanId: id });
const deleteLoan = ({ manager, Loan, id }: Call) => manager.delete(Loan, { id });
const softDelete = ({ manager, Loan, id }: Call) => manager.softDelete(Loan, { id });
const insertion = ({ manager, Loan, id }: Call) =>
  manager
    .createQueryBuilder()
    .insert()
    .into(Loan)
    .values({ id, ...PAID });

/** Both owners make the same change, and the rival saves first. */
function raced(
  change: (call: Call) => Promise<ObjectLiteral>,
  save: (call: Call, row: ObjectLiteral) => Promise<unknown> = withReceipt,
): WritePath {
  return {
    async write(call) {
      const row = await change(call);
      await call.asRival(async (rival) => rival.manager.save(await change(rival)));
      await save(call, row);
    },
  };
}

/** The calls of `save()` that find nothing to change. */
const UNCHANGED = {
  'unchanged save()': raced(paidLoan),
  'unchanged save() of one row': raced(paidLoan, ({ manager }, loan) => manager.save(loan)),
  'unchanged save() of a copy': raced(paidLoan, ({ manager, Loan }, loan) => manager.save(Loan, { ...loan })),
  'unchanged save() after preload()': raced(paidLoan, async (call, { id, paid }) =>
    withReceipt(call, (await call.manager.preload(call.Loan, { id, paid }))!),
  ),
  'unchanged save() by a cascade': raced(paidLoan, ({ manager, Receipt }, loan) =>
    manager.save(Receipt, { loan }),
  ),
  'unchanged save() in chunks': raced(paidLoan, ({ manager, Receipt }, loan) =>
    manager.save([new Receipt(), loan], { chunk: 1 }),
  ),
  'unchanged save() in parallel branches': raced(paidLoan, ({ manager, Receipt }, loan) =>
    manager.transaction((inner) => Promise.all([inner.insert(Receipt, {}), inner.save(loan)])),
  ),
  'unchanged save() whose error is caught': raced(paidLoan, (call, loan) =>
    call.manager.transaction((manager) => withReceipt({ ...call, manager }, loan).catch(() => undefined)),
  ),
  'unchanged save() with expectedLockToken': raced(paidLoan, ({ manager, token }, loan) =>
    elsewhere(() => manager.save(loan, { data: { expectedLockToken: token } })),
  ),
  'unchanged save() in withExpectedLockToken()': raced(paidLoan, (call, loan) =>
    elsewhere(() => withExpectedLockToken({ [loanKey(call.id)]: call.token }, () => withReceipt(call, loan))),
  ),
  'unchanged save() of JSON that was edited in place': raced(async (call) => {
    const loan = await loanOf(call);
    Object.assign(loan['terms'], PAID);
    return loan;
  }),
  'unchanged save() of a many-to-many list': raced(async ({ manager, Loan, id }) => {
    const [loan] = await manager.find(Loan, { where: { id }, relations: { tags: true } });
    loan!['tags'].push({ id: 1 });
    return loan!;
  }),
  'unchanged save() of a child': {
    prepare: addFee,
    ...raced(async ({ manager, Fee, id }) =>
      Object.assign(await manager.findOneByOrFail(Fee, { loanId: id }), PAID),
    ),
  },
  'unchanged save() of a child without its relation': {
    prepare: ({ manager, Rate, id }) => manager.insert(Rate, { loan: { id } }),
    ...raced(async ({ manager, Rate, id }) =>
      Object.assign(await manager.findOneByOrFail(Rate, { loan: { id } }), PAID),
    ),
  },
  'unchanged save() under a composite key': {
    keyOf: accountKey,
    prepare: (call) => call.manager.insert(call.Account, accountOf(call)),
    ...raced(async (call) =>
      Object.assign(await call.manager.findOneByOrFail(call.Account, accountOf(call)), PAID),
    ),
  },
} satisfies Record<string, WritePath>;

export const WRITE_PATHS = {
  ...UNCHANGED,
  'save()': { write: async (call) => withReceipt(call, await paidLoan(call)) },
  'save() by id': { write: ({ manager, Loan, id }) => manager.save(Loan, { id, ...PAID }) },
  'update()': { write: ({ manager, Loan, id }) => manager.update(Loan, { id }, PAID) },
  'update() of a child': {
    prepare: addFee,
    write: ({ manager, Fee, id }) => manager.update(Fee, { loanId: id }, PAID),
  },
  'update() that matches nothing': {
    write: ({ manager, Loan, Receipt, id }) =>
      manager.transaction(async (inner) => {
        await inner.update(Loan, { id, paid: -1 }, PAID);
        await inner.insert(Receipt, {});
      }),
  },
  'increment()': { write: ({ manager, Loan, id }) => manager.increment(Loan, { id }, 'paid', 50) },
  'upsert()': { write: ({ manager, Loan, id }) => manager.upsert(Loan, { id, ...PAID }, ['id']) },
  'orUpdate()': { write: (call) => insertion(call).orUpdate(['paid'], ['id']).execute() },
  'insert() of a child': { write: addFee },
  'insert() of a deleted id': { prepare: deleteLoan, write: (call) => insertion(call).execute() },
  'orIgnore() of a deleted id': {
    prepare: deleteLoan,
    write: (call) => insertion(call).orIgnore().execute(),
  },
  'delete()': { write: deleteLoan },
  'softDelete()': { write: softDelete },
  'restore()': { prepare: softDelete, write: ({ manager, Loan, id }) => manager.restore(Loan, { id }) },
  'remove()': { write: async (call) => call.manager.remove(await loanOf(call)) },
  'softRemove()': { write: async (call) => call.manager.softRemove(await loanOf(call)) },
  'relation().add()': {
    write: ({ manager, Loan, id }) => manager.createQueryBuilder().relation(Loan, 'tags').of(id).add(1),
  },
  'readAndFence()': {
    write: async ({ manager, Loan, id }) => ({
      affected: (await readAndFence(Loan, { id }, { manager })) ? 1 : 0,
    }),
  },
} satisfies Record<string, WritePath>;

export type PathName = keyof typeof WRITE_PATHS;
