import { fromTypedJson, toTypedJson } from './typed-json.js';

class Rows extends Array<unknown> {}

describe('an instance of a subclass of Array', () => {
  it('is replayed with its primitive properties, and hidden ones stay hidden', () => {
    const rows = Object.assign(Rows.of('a', 'b'), { total: 7n, cursor: null });
    Object.defineProperty(rows, 'count', { value: 0 });
    const replay = fromTypedJson(toTypedJson(rows)) as object;
    expect(Object.entries(replay)).toEqual(Object.entries(rows));
    expect(replay).toHaveProperty('count', 0);
  });

  it('is stored without its objects, and without a call of its getters', () => {
    const get = jest.fn(() => 1);
    const rows = Object.defineProperties(Rows.of('a'), { state: { value: { secret: 5 } }, lazy: { get } });
    expect([toTypedJson(rows), get.mock.calls.length]).toEqual(['["a"]', 0]);
  });

  it('is replayed with the private fields that have a getter and a setter', () => {
    class Result extends Rows {
      #count = 0;
      get count() {
        return this.#count;
      }
      set count(count) {
        this.#count = count;
      }
      get isEmpty() {
        return this.#count === 0;
      }
    }
    const replay = fromTypedJson(toTypedJson(Object.assign(new Result(), { count: 3 }))) as Result;
    expect([replay.count, replay.isEmpty, Object.keys(replay)]).toEqual([3, undefined, []]);
  });

  it('counts its properties towards the limit', () => {
    const rows = Object.assign(new Rows(), { note: 'x'.repeat(100) });
    expect(() => toTypedJson(rows, { maxLength: 100 })).toThrow(RangeError);
  });
});
