/* Generates writes to seats, whose key has two fields. Each write changes every seat that it selects. */
import type { Untyped } from './application.js';

export interface Seat {
  readonly _id: number;
  readonly hall: string;
  readonly place: { readonly row: number };
}

export const SEATS: readonly Seat[] = [0, 1, 2, 3].map((_id) => ({
  _id,
  hall: 'xxyy'[_id]!,
  place: { row: _id % 2 },
}));
export const keyOf = ({ hall, place }: Seat): string => `seat:${hall}:${place.row}`;

export function generateWrite(random: () => number): {
  keys: string[];
  method: string;
  args: Untyped[];
  options: object;
} {
  const oneOf = <T>(...all: readonly T[]): T => all[Math.floor(random() * all.length)]!;
  const seat = () => oneOf(...SEATS);
  const condition = (value: () => unknown) =>
    oneOf(
      value(),
      value(),
      { $eq: value() },
      { $in: [value(), value()] },
      { $ne: value() },
      { $gte: value() },
    );
  const byHall = () => ({ hall: condition(() => seat().hall) });
  const byRow = () => ({ 'place.row': condition(() => seat().place.row) });
  const simple = () => oneOf<object>({ _id: seat()._id }, byHall(), byRow(), { ...byHall(), ...byRow() });
  const filter = () => oneOf(simple(), simple(), { [oneOf('$or', '$and', '$nor')]: [simple(), simple()] });
  const update = () => ({
    $inc: { sold: 1 },
    ...oneOf<object>({}, {}, { $set: { hall: seat().hall } }, { $set: { place: seat().place } }),
  });
  const fresh = () => ({ hall: seat().hall, place: seat().place, sold: 9 });
  const sorted = { sort: { _id: oneOf(1, -1) } };
  const [method, args, options = {}] = oneOf<[string, unknown[], object?]>(
    [oneOf('updateOne', 'updateMany'), [filter(), update()]],
    [oneOf('deleteOne', 'deleteMany'), [filter()]],
    ['findOneAndUpdate', [filter(), update()], sorted],
    ['findOneAndDelete', [filter()], sorted],
    [oneOf('replaceOne', 'findOneAndReplace'), [{ _id: seat()._id }, fresh()]],
    [
      'insertMany',
      [
        [
          { _id: 8, ...fresh() },
          { _id: 9, ...fresh() },
        ],
      ],
    ],
    [
      'updateOne',
      [{ _id: 9, hall: { $eq: seat().hall } }, { $setOnInsert: { place: seat().place } }],
      { upsert: true },
    ],
    [
      'bulkWrite',
      [
        [
          { updateMany: { filter: filter(), update: { $inc: { sold: 1 } } } },
          { deleteMany: { filter: filter() } },
        ],
      ],
    ],
  );
  return { keys: [...new Set([seat(), seat(), seat()].map(keyOf))], method, args, options };
}
