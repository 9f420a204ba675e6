// A retry may spell the ids of its key differently. Which retries are accepted must not depend on the release.
import { join } from 'node:path';

import { lockKey } from 'nestjs-distributed-lock';

import { seededRandom } from '../support/seed.js';
import { CLASSES, randomValue } from './random-values.js';
import { REPOSITORY, sourcesOf } from './releases.js';

const VALUES = Number(process.env.PROGRAMS ?? 1_500);
const UUID = '3f2b8c1e-9a4d-4e6f-8b7a-1c2d3e4f5a6b';
const SPELLINGS = [
  [42, '42', 42n],
  [UUID, UUID.toUpperCase()],
  ['\u00e9', 'e\u0301'],
  [true, 'true'],
];

class Dto {
  constructor(readonly id: unknown) {}
}
class Converted extends Dto {
  toJSON() {
    return typeof this.id === 'number' ? String(this.id) : this.id;
  }
}
class Stored extends Dto {}
const classes = { ...CLASSES, Stored: { type: Stored, store: ({ id }: Stored) => [typeof id] } };

/** No entry point exports these functions, so each release is loaded from its sources. */
async function equivalentsIn(root: string) {
  const source = join(root, 'libs/distributed-lock/src');
  const { fingerprintFor } = await import(join(source, 'idempotency/index.ts'));
  const { equivalentFingerprints } = await import(join(source, 'nest/requests/equivalent-calls.ts'));
  return (id: unknown, body: unknown, isHttp: boolean): (string | undefined)[] => [
    ...equivalentFingerprints(
      { keyOf: () => lockKey('import:<id>')({ id: id as string }), options: { classes } },
      { args: [id, body], request: isHttp ? { params: { id }, query: {}, body } : undefined },
      ({ args, request, digest }: { args: unknown; request?: object; digest: unknown }) =>
        fingerprintFor(request ? { ...request } : args, { classes, digest }),
    ),
  ];
}

it('accepts the same spellings of a request as release 0.8', async () => {
  const [present, released] = [await equivalentsIn(REPOSITORY), await equivalentsIn(sourcesOf('0.8'))];
  const random = seededRandom('spellings');
  const pick = <T>(list: readonly T[]) => list[Math.floor(random() * list.length)]!;
  const wrappers: ((inner: unknown) => unknown)[] = [
    (id) => ({ id, other: randomValue(random) }),
    (id) => ['x'.repeat(random() * 5_000), id, 'y'.repeat(random() * 2_000)],
    (id) => [id, id],
    (id) => ({ $: id, toJSON: 1 }),
    (id) => ({ $: 'undefined', id }),
    (id) => new Map([['id', id]]),
    (id) => new Dto(id),
    (id) => new Converted(id),
    (id) => new Stored(id),
  ];
  const wrapped = (value: unknown): unknown => (random() < 0.4 ? value : wrapped(pick(wrappers)(value)));
  let accepted = 0;
  for (let i = 0; i < VALUES; i += 1) {
    const ids = pick<unknown[]>(SPELLINGS);
    const call = [pick(ids), [wrapped(pick(ids)), wrapped(pick(ids))], random() < 0.5] as const;
    const expected = released(...call);
    expect({ i, fingerprints: present(...call) }).toEqual({ i, fingerprints: expected });
    accepted += expected.filter(Boolean).length;
  }
  expect(accepted).toBeGreaterThan(5 * VALUES);
});

it('serializes the data once for all its spellings', async () => {
  const toJSON = jest.fn(() => 'large');
  const body = [42, 42, Object.assign(new Dto(1), { toJSON })];
  expect(new Set((await equivalentsIn(REPOSITORY))(42, body, true)).size).toBe(26);
  expect(toJSON).toHaveBeenCalledTimes(1);
});
