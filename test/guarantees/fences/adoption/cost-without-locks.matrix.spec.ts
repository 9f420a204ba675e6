// What the TypeORM guard adds to code that takes no lock: statements, promises and stack traces.
import { promiseHooks } from 'node:v8';

import { Column, Entity, PrimaryColumn } from 'typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { type Owner, Owners, seed } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';

@Entity()
class Page {
  @PrimaryColumn({ type: 'int' })
  id!: number;

  @Column({ type: 'int' })
  views!: number;
}

/** The write trigger of PostgreSQL recognises a guarded statement by this. */
const GUARD_COMMENT = '\n/*guarded by nestjs-distributed-lock*/';

/** The budget of stack captures for one place in the application. */
const CAPTURES_PER_PLACE = 1_000;

type Work = () => Promise<unknown>;

/** The least of several runs, because a timer may create promises during one of them. */
async function promisesOf(work: Work): Promise<number> {
  const counts: number[] = [];
  for (let run = 0; run < 5; run++) {
    let count = 0;
    const stop = promiseHooks.onInit(() => void count++) as () => void;
    await work().finally(stop);
    counts.push(count);
  }
  return Math.min(...counts);
}

/** Each capture of the guard restores the limit that it has raised. */
async function capturesOf(runs: number, work: Work): Promise<number> {
  const original = Object.getOwnPropertyDescriptor(Error, 'stackTraceLimit') as PropertyDescriptor;
  let captures = 0;
  Object.defineProperty(Error, 'stackTraceLimit', {
    configurable: true,
    get: () => original.value,
    set: (limit) => void (captures += Number(limit === original.value)),
  });
  try {
    for (let run = 0; run < runs; run++) await work();
  } finally {
    Object.defineProperty(Error, 'stackTraceLimit', original);
  }
  return captures;
}

describeOnDatabases(['postgres'], 'outside a lock', (start) => {
  const sent = new SentStatements();
  let owners: Owners;
  let guarded: Owner;
  let plain: Owner;

  async function unfencedReadAndSave({ repository } = guarded): Promise<void> {
    const page = await repository(Page).findOneByOrFail({ id: 1 });
    page.views += 1;
    await repository(Page).save(page);
  }

  const fencedRead = ({ repository } = guarded): Promise<Invoice> =>
    repository(Invoice).findOneByOrFail({ id: '1' });

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Invoice, InvoiceLine, Label, Page]);
    guarded = await owners.add({ readBeforeLock: 'refuse' }, { logger: sent });
    plain = await owners.add({ plain: true }, { logger: sent });
    await seed(plain, '1');
    await plain.repository(Page).insert({ id: 1, views: 0 });
    for (let run = 0; run < CAPTURES_PER_PLACE; run++) {
      await unfencedReadAndSave();
      await fencedRead();
    }
  });
  afterAll(() => owners.stop());

  describe.each([
    {
      name: 'an unfenced read and save()',
      work: unfencedReadAndSave,
      statements: 5,
      comment: '',
      extraPromises: 16,
    },
    { name: 'a fenced read', work: fencedRead, statements: 1, comment: GUARD_COMMENT, extraPromises: 2 },
  ])('$name', ({ work, statements, comment, extraPromises }) => {
    it('sends the same statements as without the guard', async () => {
      sent.take();
      await work(plain);
      const expected = sent.take();
      await work(guarded);
      expect(sent.take()).toEqual(expected.map((sql) => sql + comment));
      expect(expected).toHaveLength(statements);
    });

    it(`creates at most ${extraPromises} more promises than without the guard`, async () => {
      const without = await promisesOf(() => work(plain));
      expect(without).toBeGreaterThan(0);
      expect((await promisesOf(work)) - without).toBeLessThanOrEqual(extraPromises);
    });

    it('captures no stack after the warm-up', async () => {
      expect(await capturesOf(10, work)).toBe(0);
    });
  });

  it('a fenced read creates no further promises if early reads are compared', async () => {
    const comparing = await owners.add({}, { logger: sent });

    expect(await promisesOf(() => fencedRead(comparing))).toBe(await promisesOf(fencedRead));
  });

  it('reload() of an active record gets no further wrapper from a further DataSource', async () => {
    const reload = () => Reflect.get(Invoice.prototype, 'reload');
    const wrapped = reload();
    await owners.add();

    expect(reload()).toBe(wrapped);
  });

  it('a report restarts stack capture only for its own place, and for one budget', async () => {
    async function saveStaleRow(): Promise<unknown> {
      const invoice = await fencedRead();
      invoice.paid += 1;
      return guarded.locks.withLock('invoice:1', () => guarded.repository(Invoice).save(invoice));
    }
    await expect(saveStaleRow()).rejects.toThrow('a later report will name');
    await expect(saveStaleRow()).rejects.toThrow('cost-without-locks.matrix.spec.ts');

    expect(await capturesOf(10, unfencedReadAndSave)).toBe(0);
    expect(await capturesOf(CAPTURES_PER_PLACE, fencedRead)).toBe(CAPTURES_PER_PLACE);
    expect(await capturesOf(10, fencedRead)).toBe(0);
  });
});
