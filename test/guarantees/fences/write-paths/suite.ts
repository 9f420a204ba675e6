import { unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases, type DatabaseKind } from '../../../support/databases.js';
import { Invoice } from '../../../support/invoices.js';
import { contents, empty, Owners, seed, type Owner } from '../../../support/owners.js';
import { outcomesOf, writePaths, type WritePath } from './write-paths.js';

type Contents = Awaited<ReturnType<typeof contents>>;

export function describeWritePaths(kinds: readonly DatabaseKind[]): void {
  describeOnDatabases(kinds, 'Every way in which TypeORM writes', (start) => {
    let owners: Owners;
    let first: Owner;
    let second: Owner;
    let lastId = 0;

    beforeAll(async () => {
      owners = await Owners.on(await start());
      first = await owners.add();
      second = await owners.add();
    });
    afterAll(() => owners.stop());

    /** A row and a key of its own for each test. */
    async function prepared({ given }: WritePath): Promise<string> {
      const id = `${++lastId}`;
      await empty(first);
      await seed(first, 'other', id);
      if (given) await unfenced('the row as the path needs it', () => given(first, id));
      return id;
    }

    async function expectRejected(
      before: Contents,
      code: string,
      write: () => Promise<unknown>,
    ): Promise<void> {
      await expect(write()).rejects.toMatchObject({ code });
      expect(await contents(second)).toEqual(before);
    }

    async function expectPasses(before: Contents, write: () => Promise<unknown>): Promise<void> {
      await write();
      expect(await contents(second)).not.toEqual(before);
    }

    for (const path of writePaths) {
      const { name, is, write, writeWith, inserts } = path;
      const { staleToken, tokenOfAnotherKey } = outcomesOf(path);
      const sentence = {
        guarded: 'passes with the current token, and with no other',
        rejected: 'is rejected whatever token there is',
      }[is];

      it(`${name}: ${sentence}`, async () => {
        const id = await prepared(path);
        const other = await owners.hold(first, `invoice:another-than-${id}`);
        const stale = await owners.hold(first, `invoice:${id}`);
        const current = await owners.takeOver(stale, second);
        let rows = await contents(second);
        await expectRejected(rows, 'UNFENCED_WRITE', () => write(first, id));
        await expectRejected(rows, tokenOfAnotherKey, () => other.run(() => write(first, id)));
        await expectRejected(rows, staleToken, () => stale.run(() => write(first, id)));
        if (inserts !== 'invoice') {
          await current.run(() => second.repository(Invoice).update({ id }, { paid: 99 }));
          rows = await contents(second);
          await expectRejected(rows, staleToken, () => stale.run(() => write(first, id)));
        }
        const last = () => current.run(() => write(second, id));
        if (is === 'rejected') await expectRejected(rows, 'UNFENCED_WRITE', last);
        else await expectPasses(rows, last);
        if (inserts === 'invoice') await expectRejectedAsTaken(() => stale.run(() => write(first, id)));
        for (const lease of [other, stale, current]) await lease.release();
      });

      it(`${name}: passes under unfenced()${inserts ? ', and without a lock while its key was never locked' : ''}`, async () => {
        const id = await prepared(path);
        await expectPasses(await contents(second), () => unfenced('a repair', () => write(first, id)));
        if (!inserts) return;
        const never = await prepared(path);
        await expectPasses(await contents(second), () => write(first, never));
      });

      if (!writeWith) continue;

      it(`${name}: passes with the current token as a received one, and not with an older or a later one`, async () => {
        const id = await prepared(path);
        const stale = await owners.hold(first, `invoice:${id}`);
        const current = await owners.takeOver(stale, second);
        const rows = await contents(second);
        await expectRejected(rows, 'FENCED_OUT', () => writeWith(first, id, stale.token));
        await expectRejected(rows, 'FENCED_OUT', () => writeWith(first, id, current.token + 1));
        await expectPasses(rows, () => writeWith(first, id, current.token));
        await current.release();
      });
    }

    /**
     * The database decides which of two constraints it checks first. For save(), the write may also be an update by
     * now, or no change at all.
     */
    async function expectRejectedAsTaken(write: () => Promise<unknown>): Promise<void> {
      const before = await contents(second);
      await expect(write()).rejects.toThrow(
        /rejected a write|UNIQUE|unique|[Dd]uplicate|cannot be guarded|has a newer owner/,
      );
      expect(await contents(second)).toEqual(before);
    }
  });
}
