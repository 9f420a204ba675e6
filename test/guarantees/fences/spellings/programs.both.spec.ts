// Payments and the manual's code with ids as people type them, and correct programs that must not be rejected.
import type { EntityManager } from 'typeorm';

import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';
import { describeOnEachDialect } from '../../../support/databases.js';
import { elsewhere, type Owner, Owners } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';
import { sized } from '../../../support/suites.js';
import { exportsOf } from '../../idempotency/payments/recipe-files.js';
import { accountKey, loanKey, modelOf } from './model.js';
import { ignoringCase, withCollations, withoutSecondKeys } from './spellings.js';

afterEach(() => jest.restoreAllMocks());

describeOnEachDialect('With ids that ignore case', (start, _, kind) => {
  const model = modelOf(ignoringCase(kind));
  const { Loan, Fee, Account, Receipt } = model;
  const sent = new SentStatements();
  let owners: Owners, owner: Owner, manager: EntityManager;
  let loans = 0;
  let id: string, typed: string;

  const locked = <T>(spelling: string, work: () => Promise<T>, { locks } = owner) =>
    elsewhere(() => locks.withLock(loanKey(spelling), { waitMs: 60_000 }, work));
  const load = () => manager.findOneByOrFail(Loan, { id });
  const book = (spelling: string, cents: number, meanwhile?: () => Promise<unknown>, by = owner) =>
    locked(
      spelling,
      async () => {
        const loan = await by.repository(Loan).findOneByOrFail({ id: spelling });
        await meanwhile?.();
        loan['paid'] += cents;
        await by.dataSource.manager.save([loan, new Receipt()]);
      },
      by,
    );
  const ledger = async () => ({ paid: (await load())['paid'], receipts: await manager.count(Receipt) });

  beforeAll(async () => {
    owners = await Owners.on(await start().then(withCollations), Object.values(model));
    owner = withoutSecondKeys(await owners.add({}, { logger: sent }));
    ({ manager } = owner.dataSource);
  });
  beforeEach(async () => {
    id = `LN-${++loans}`;
    typed = id.toLowerCase();
    await manager.query('DELETE FROM receipt');
    await locked(id, () => manager.insert(Loan, { id, terms: {} }));
  });
  afterAll(() => owners.stop());

  it('the second of two equal payments fails with both spellings and the fix', async () => {
    await expect(book(typed, 50, () => book(id, 50))).rejects.toMatchObject({
      code: 'UNFENCED_WRITE',
      message: expect.stringContaining(
        `This call holds "loan:${typed}", but the row's lock is "loan:${id}". Convert the id to its stored spelling`,
      ),
    });
    expect(await ledger()).toEqual({ paid: 50, receipts: 1 });
  });

  it("unfencedWrites: 'warn' only reports that payment", async () => {
    const warn = jest.spyOn(process, 'emitWarning').mockImplementation();
    await book(typed, 50, () => book(id, 50), await owners.add({ unfencedWrites: 'warn' }));
    expect(warningsIn(warn, 'WRITE_WITHOUT_LOCK')).toEqual([expect.stringContaining('another spelling')]);
  });

  it('a changed save() blames the spelling, also while this process holds the right key', async () => {
    await expect(locked(id, () => book(typed, 50))).rejects.toThrow(
      /holds "loan:ln-\d+".*its stored spelling/,
    );
  });

  it('a rejected update() names the spelling as a possible cause', async () => {
    await expect(locked(typed, () => manager.update(Loan, typed, { paid: 5 }))).rejects.toThrow(
      'another spelling',
    );
  });

  it("the manual's couponCode() lets one of many spellings insert a child row", async () => {
    const { couponCode } = await exportsOf('docs/locks/locking.md');
    const redeem = async (input: unknown) => {
      const loanId = couponCode(input);
      return locked(
        loanId,
        async () => (await manager.countBy(Fee, { loanId })) || manager.insert(Fee, { loanId }),
      );
    };
    await Promise.all([id, typed, ` ${typed} `, id.replace('N', 'n')].map(redeem));
    for (const invalid of [id.replace('N', 'Ñ'), undefined, null, 10, [id]])
      await expect(redeem(invalid)).rejects.toMatchObject({ status: 400 });
    expect(await manager.findBy(Fee, { loanId: id })).toMatchObject([{ loanId: id }]);
  });

  it('each payment is booked if the stored id is selected before the lock', async () => {
    const pay = async (input: string) => {
      const loan = await manager.findOneOrFail(Loan, { select: { id: true }, where: { id: input } });
      await owner.locks.withLock(loanKey(loan['id']), { waitMs: 60_000 }, async () => {
        const fresh = await load();
        await manager.save([Object.assign(fresh, { paid: fresh['paid'] + 50 }), new Receipt()]);
      });
    };
    await Promise.all([id, typed, id, typed].map((input) => elsewhere(() => pay(input))));
    expect(await ledger()).toEqual({ paid: 200, receipts: 4 });
  });

  it.each([50, 0])(
    'a payment of %i in the stored spelling reads the loan as often as TypeORM does',
    async (cents) => {
      sent.take();
      await book(id, cents);
      expect(sent.take().filter((sql) => /^SELECT.* FROM .loan\b/s.test(sql))).toHaveLength(2);
    },
  );

  it('a cascade may reach an untouched row in any spelling', async () => {
    await locked(typed, async () => manager.save(Receipt, { loan: await load().then(load) }));
    expect(await ledger()).toEqual({ paid: 0, receipts: 1 });
  });

  it('a copy may be saved if the stored spelling is never locked', async () => {
    await manager.insert(Loan, { id: `${id}X` });
    await locked(`${typed}x`, () => manager.save(Receipt, { loan: { id: `${id}X`, paid: 0 } }));
    expect(await manager.count(Receipt)).toBe(1);
  });

  const length = kind === 'sqlite' ? sized({ short: 10, full: 1_100 }) : 10; // only SQLite limits a chain of ORs
  it('a second spelling is found among many unchanged copies', async () => {
    const copies = () =>
      Array.from({ length }, (_, n) => ({ branch: 1, isJoint: true, id: `A${length - n}`, paid: 0 }));
    await manager.createQueryBuilder().insert().into(Account).values(copies()).updateEntity(false).execute();
    const saveUnder = (key: string) =>
      owner.locks.withLock(key, () => manager.save(Account, copies(), { chunk: 20 }));
    await saveUnder(accountKey('A1'));
    for (const other of ['account:1:false:a1', 'account:all:any:a1']) await saveUnder(other);
    await expect(saveUnder(accountKey('a1'))).rejects.toThrow(`the row's lock is "${accountKey('A1')}"`);
  });
});

describeOnEachDialect('An unchanged copy may be saved under the lock of another row', (start, dialect) => {
  const UUID = '5d41402a-bc4b-4a76-b971-9d911017c592';
  const exact = dialect === 'mysql' ? { charset: 'latin1', collation: 'latin1_bin' } : {};

  it.each([
    [{ type: 'varchar', ...exact }, 'bob', ['Bob', 'böb', '😀', 'b\0b', ":x'?"]],
    [{ type: 'int' }, 0, ['all', '1', '9'.repeat(30)]],
    [{ type: 'uuid' }, UUID, ['all', UUID.slice(1)]],
  ] as const)('%j', async (column, id, others) => {
    const model = modelOf(column);
    const owners = await Owners.on(await start(), Object.values(model));
    try {
      const { locks, dataSource } = await owners.add();
      const { manager } = dataSource;
      await locks.withLock(loanKey(id), () => manager.insert(model.Loan, { id }));
      for (const other of others)
        await locks.withLock(loanKey(other), () => manager.save(model.Receipt, { loan: { id, paid: 0 } }));
      expect(await manager.count(model.Receipt)).toBe(others.length);
    } finally {
      await owners.stop();
    }
  });
});
