import { type RawRow, SeenRows } from './seen-rows.js';

const table = { tablePath: 'wallet', tableName: 'wallet', primaryColumns: [{ databaseName: 'id' }] };

function afterReading(...rows: RawRow[]): SeenRows {
  const seen = new SeenRows();
  seen.noteRead({ table, prefix: '', rows, isInTransaction: false });
  return seen;
}

describe("a column's current value", () => {
  it.each([
    ['the column was not selected', undefined, null],
    ['the owner may have changed its object in place', { tags: ['new'] }, null],
  ])('is not taken for the write of a successor if %s', (_, before, now) => {
    const seen = afterReading({ id: 1, note: before });
    expect(seen.isChangedByOthers(table, { id: 1, note: now }, 'note')).toBe(false);
  });

  it('is the write of a successor if the text "null" has replaced NULL', () => {
    const seen = afterReading({ id: 1, note: null });
    expect(seen.isChangedByOthers(table, { id: 1, note: 'null' }, 'note')).toBe(true);
  });

  it("is the owner's boolean, also if the driver returns that as a number", () => {
    const seen = afterReading({ id: 1, isBusy: 0 });
    seen.noteWrite(table, 'isBusy', true);
    expect(seen.isChangedByOthers(table, { id: 1, isBusy: 1 }, 'isBusy')).toBe(false);
  });
});
