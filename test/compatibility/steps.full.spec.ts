import { createLockTablesSql } from 'nestjs-distributed-lock/typeorm';

import { ProviderServer } from '../guarantees/idempotency/steps/replicas/provider-server.js';
import { eventually } from '../support/eventually.js';
import { deploy, type Deployment, describeOnEachStore } from './deployment.js';
import { DIRECTIONS, LAST_RELEASE, recordedSince, Replica } from './releases.js';
import type { Commands, Flow } from './steps-process.js';

const APPLICATION = 'test/compatibility/steps-process.ts';
const UNFINISHED = 'IDEMPOTENCY_UNFINISHED';
const LIMIT_MS = 120_000;
/** For a replica whose recoveries a test awaits. */
const SWEEP_MS = 300;

const EARLIER = recordedSince('0.5');
type Version = (typeof EARLIER)[number] | 'present';
const replicas = {} as Record<Version, Replica<Commands>>;
beforeAll(() => {
  for (const version of [...EARLIER, 'present'] as const)
    replicas[version] = new Replica(version, APPLICATION);
});
afterAll(() => Promise.all(Object.values(replicas).map((replica) => replica.kill())));

interface Case {
  readonly flow: Flow;
  readonly card: 'good' | 'bad';
  readonly failure?: string;
  /** The error that the first request gets, if that error ends the call. */
  readonly told?: string;
  /** True if recovery alone does not complete the payment, so the client has to retry with a good card. */
  readonly needsClient?: boolean;
  /**
   * The suffixes of the idempotency keys that the provider gets for transfers. The request with the last key moves the
   * money.
   */
  readonly keys: readonly string[];
}

const RESERVING = { flow: 'reserve first', card: 'good', keys: ['charge'] } as const;
const DECLINED = {
  flow: 'reserve first',
  card: 'bad',
  needsClient: true,
  keys: ['charge', 'charge#2'],
} as const;
const FALLING_BACK = { flow: 'fall back', card: 'bad', keys: ['charge', 'wallet'] } as const;
const CASES = Object.entries<Case>({
  'only a committed transaction': { ...RESERVING, failure: 'after reserve' },
  'an unknown step': { ...RESERVING, failure: 'response of charge' },
  'a done step': { ...RESERVING, failure: 'inside book' },
  'a committed booking': { ...RESERVING, failure: 'after book' },
  'a caught refusal, and an unknown step': { ...FALLING_BACK, failure: 'response of wallet' },
  'a caught refusal, and a done step': { ...FALLING_BACK, failure: 'inside book' },
  'a caught refusal that is not released': { ...DECLINED, failure: 'inside release' },
  'an ended decline': { ...DECLINED, told: 'Declined' },
  'a wait as refused': {
    flow: 'set up first',
    card: 'good',
    failure: 'rate limit of charge',
    needsClient: true,
    keys: ['charge#2'],
  },
});

describeOnEachStore('calls with steps', (store) => {
  let deployment: Deployment;
  let places: Parameters<Commands['open']>[0];
  const provider = new ProviderServer();

  beforeAll(async () => {
    deployment = await deploy(store);
    const token = deployment.dialect === 'mysql' ? 'lockToken' : '"lockToken"';
    await deployment.migrate([
      ...createLockTablesSql(deployment.dialect),
      ...(store === 'redis' ? [] : createLockTablesSql(deployment.dialect, { only: 'journal' })),
      'CREATE TABLE invoice (id varchar(80) PRIMARY KEY, reserved int NOT NULL DEFAULT 0, booked int NOT NULL DEFAULT 0, ' +
        `${token} bigint NOT NULL DEFAULT 0)`,
    ]);
    places = { ...deployment.places, provider: await provider.start() };
  });
  afterAll(async () => {
    provider.stop();
    await deployment.stop();
  });

  let invoices = 0;
  async function begin(replica: Replica<Commands>, { flow, card, failure, told = UNFINISHED }: Case) {
    const id = `keys.${(invoices += 1)}`;
    await deployment.sql.query(`INSERT INTO invoice (id) VALUES ('${id}')`);
    expect(await replica.do('pay', id, flow, card, failure)).toBe(told);
    return id;
  }

  async function expectPaidOnce(id: string, { flow, keys }: Case) {
    const fullKeys = keys.map((key) => `shop:payment:${id}:${key}`);
    expect([...provider.keys].filter((key) => key.includes(`:${id}:`))).toEqual(fullKeys);
    expect(provider.transfers.filter(({ invoice }) => invoice === id)).toMatchObject([
      { key: fullKeys.at(-1) },
    ]);
    expect(await deployment.sql.query(`SELECT reserved, booked FROM invoice WHERE id = '${id}'`)).toEqual([
      { reserved: Number(flow === 'reserve first'), booked: 1 },
    ]);
  }

  // A journal is stored data, so this version recovers those of every format in each run.
  const upgrades = EARLIER.map((earlier): [Version, Version] => [earlier, 'present']);
  const deploys: typeof upgrades = [...upgrades, ['present', LAST_RELEASE]];
  describe.each(deploys)('that %s began are recovered by %s after a deploy', (from, to) => {
    const ids = new Map<Case, string>();
    beforeAll(async () => {
      await replicas[from].do('open', places, true);
      for (const [, one] of CASES) ids.set(one, await begin(replicas[from], one));
      await replicas[from].do('close');
      await replicas[to].do('open', places, true, SWEEP_MS);
    }, LIMIT_MS);
    afterAll(() => replicas[to].do('close'));

    it.each(CASES)(
      'with %s',
      async (_, one) => {
        const id = ids.get(one)!;
        await eventually(async () => {
          const listed = (await replicas[to].do('unfinished')).filter(({ key }) => key === `payment:${id}`);
          expect(listed.map(({ state }) => state)).toEqual(one.flow === 'set up first' ? ['refused'] : []);
        }, LIMIT_MS);
        const told = one.needsClient ? await replicas[to].do('pay', id, one.flow, 'good') : 'paid';
        expect(told).toBe('paid');
        await expectPaidOnce(id, one);
      },
      2 * LIMIT_MS,
    );
  });

  it.each(DIRECTIONS)(
    'that %s has refunded after a caught error are not booked by %s',
    async (from, to) => {
      await replicas[from].do('open', places, true);
      const id = await begin(replicas[from], {
        flow: 'refund if sold out',
        card: 'good',
        failure: 'inside book, response of refund',
        keys: [],
      });
      await replicas[from].do('close');

      await replicas[to].do('open', places, true, SWEEP_MS);
      await eventually(async () => {
        expect((await replicas[to].do('unfinished')).filter(({ key }) => key === `payment:${id}`)).toEqual(
          [],
        );
      }, LIMIT_MS);
      await replicas[to].do('close');
      const cards = provider.transfers.filter(({ invoice }) => invoice === id).map(({ card }) => card);
      const rows = await deployment.sql.query(`SELECT booked FROM invoice WHERE id = '${id}'`);
      expect([cards, rows]).toEqual([['good', 'refund'], [{ booked: 0 }]]);
    },
    3 * LIMIT_MS,
  );

  describe('beside the last release', () => {
    const both = () => [replicas[LAST_RELEASE], replicas.present];
    beforeAll(() => Promise.all(both().map((replica) => replica.do('open', places, false))));
    afterAll(() => Promise.all(both().map((replica) => replica.do('close'))));

    describe.each(DIRECTIONS)('that %s began are finished by retries at %s', (from, to) => {
      it.each(CASES)('with %s', async (_, one) => {
        const { flow, card, failure, told } = one;
        const id = await begin(replicas[from], one);
        // Retry with the same failure on both versions, so that each continues a call that the other has retried. Skip
        // the cases in which a retry would be refused again, because each refusal changes the provider's idempotency
        // key.
        const failing = told || flow === 'set up first' ? [] : [to, from];
        for (const version of failing)
          expect(await replicas[version].do('pay', id, flow, card, failure)).toBe(UNFINISHED);
        const cards = card === 'bad' && one.needsClient ? [...(told ? [] : ['bad']), 'good'] : [card];
        const responses: string[] = [];
        for (const next of cards) responses.push(await replicas[to].do('pay', id, flow, next));

        expect(responses).toEqual([...cards.slice(1).map(() => 'Declined'), 'paid']);
        expect(await replicas[from].do('pay', id, flow, cards.at(-1)!)).toBe('paid');
        await expectPaidOnce(id, one);
        expect(await replicas[from].do('unfinished')).toEqual([]);
      });
    });
  });
});
