// A deploy may change the release and the `strict` set at once, so replicas with different sets run side by side.
import { CALLS, deploy, type Deployment, describeOnEachStore } from './deployment.js';
import { printed } from './fixtures.js';
import { Replica } from './releases.js';

const SETUPS = {
  '1.6': ['1.6', undefined],
  "1.6 with '1.0'": ['1.6', '1.0'],
  'this version': ['present', undefined],
  "this version with '1.0'": ['present', '1.0'],
  "this version with '1.7'": ['present', '1.7'],
} as const;
type Setup = keyof typeof SETUPS;

const NAMES = Object.keys(SETUPS) as Setup[];
const PAIRS: [Setup, Setup][] = [
  ['1.6', "this version with '1.7'"],
  ["1.6 with '1.0'", "this version with '1.7'"],
  ["1.6 with '1.0'", 'this version'],
  ["this version with '1.0'", "this version with '1.7'"],
];
const DIRECTIONS = PAIRS.flatMap(([one, other]) => [
  { from: one, to: other },
  { from: other, to: one },
]).map((direction, index) => ({ ...direction, id: String(index) }));
const TURNS = 10;
/** Under `strict`, a header key needs a user. */
const ANONYMOUS = ['a header key', 'a 404 response'];
const REPLAYED = Object.entries(CALLS).filter(([name]) => !ANONYMOUS.includes(name));

const replicas = {} as Record<Setup, Replica>;
beforeAll(() => {
  for (const name of NAMES) replicas[name] = new Replica(SETUPS[name][0]);
});
afterAll(() => Promise.all(Object.values(replicas).map((replica) => replica.kill())));

describeOnEachStore('replicas with different strict sets', (store) => {
  let deployment: Deployment;

  beforeAll(async () => {
    deployment = await deploy(store);
    await deployment.migrate(await replicas['1.6'].do('schema', deployment.dialect));
    for (const name of NAMES) await replicas[name].do('open', deployment.places, SETUPS[name][1]);
  });
  afterAll(async () => {
    for (const name of NAMES) await replicas[name].do('close');
    await deployment.stop();
  });

  const writerOf = async (id: string) =>
    (await deployment.sql.query(`SELECT writer FROM account WHERE id = '${id}'`))[0].writer;

  describe.each(DIRECTIONS)('first $from, then $to', ({ from, to, id }) => {
    let first: Replica;
    let second: Replica;
    beforeAll(() => void ([first, second] = [replicas[from], replicas[to]]));

    it.each(REPLAYED)('replay a call with %s', async (_, call) => {
      const response = await call(first, id, 500);
      expect(printed(await call(second, id, 500))).toBe(printed(response));
    });

    it('give the provider the same key', async () => {
      const idempotencyKey = await first.do('fail', `failed-${id}`);
      expect(await second.do('runOnce', `failed-${id}`)).toMatchObject({ idempotencyKey, attempt: 2 });
    });

    it("accept each other's versions of a row, and lose no update", async () => {
      for (const replica of [first, second]) await replica.do('append', `shared-${id}`, 'x');
      const contend = async (replica: Replica) => {
        for (let turn = 1; turn < TURNS; turn++) await replica.do('append', `shared-${id}`, 'x');
      };
      await Promise.all([contend(first), contend(second)]);
      expect(await writerOf(`shared-${id}`)).toHaveLength(2 * TURNS);
    });

    it('reject a stale write', async () => {
      await first.do('hold', id, { writer: 'stale' });
      await deployment.loseLocks();
      await second.do('append', id, 'successor');
      await expect(first.do('resume', id)).rejects.toThrow(/FENCED_OUT|LEASE_LOST/);
      expect(await writerOf(id)).toBe('successor');
    });
  });
});
