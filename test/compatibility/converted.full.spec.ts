import { createLockTablesSql } from 'nestjs-distributed-lock/typeorm';

import { type Fault, ProviderServer } from '../guarantees/idempotency/steps/replicas/provider-server.js';
import { eventually, until } from '../support/eventually.js';
import type { Commands } from './converted-process.js';
import { deploy, describeOnEachStore, type Deployment } from './deployment.js';
import { LAST_RELEASE, Replica } from './releases.js';

const APPLICATION = 'test/compatibility/converted-process.ts';

type Version = '0.4' | 'old' | 'new';
const replicas = {} as Record<Version, Replica<Commands>>;
beforeAll(() => {
  replicas['0.4'] = new Replica('0.4', APPLICATION);
  replicas.old = new Replica(LAST_RELEASE, APPLICATION);
  replicas.new = new Replica('present', APPLICATION);
});
afterAll(() => Promise.all(Object.values(replicas).map((replica) => replica.kill())));

/** A paused replica has the provider's response waiting, and goes on with it after its successor. */
const TROUBLES: Record<string, Fault | 'transfer' | 'receipt'> = {
  'is paused after the charge': 'transfer',
  'is paused after the booking': 'receipt',
  'gets no response': 'reset',
  'is rate-limited': 'rate-limit',
};

/** The troubles of a payment, and then the replica that finishes it. 0.4 only leaves its record behind. */
const CASES = [
  '0.4 gets no response, new',
  '0.4 is rate-limited, new',
  '0.4 gets no response, new is rate-limited, new',
  ...Object.keys(TROUBLES).flatMap((trouble) => [`old ${trouble}, new`, `new ${trouble}, old`]),
  'old gets no response, new is rate-limited, old',
  'old gets no response, new is rate-limited, new',
  'new is rate-limited, new gets no response, old',
  'new gets no response, old is rate-limited, new',
  'new is paused after the charge, old is paused after the booking, new',
  'old is paused after the charge, new is paused after the booking, old',
];

describeOnEachStore('a method that was converted to steps, beside the last release without them', (store) => {
  let deployment: Deployment;
  let provider: ProviderServer;

  beforeAll(async () => {
    deployment = await deploy(store);
    provider = new ProviderServer();
    const token = deployment.dialect === 'mysql' ? 'lockToken' : '"lockToken"';
    await deployment.migrate([
      ...createLockTablesSql(deployment.dialect),
      ...(store === 'redis' ? [] : createLockTablesSql(deployment.dialect, { only: 'journal' })),
      `CREATE TABLE invoice (id varchar(80) PRIMARY KEY, bookings int NOT NULL DEFAULT 0, ${token} bigint NOT NULL DEFAULT 0)`,
    ]);
    const places = { ...deployment.places, provider: await provider.start() };
    for (const replica of Object.values(replicas)) await replica.do('open', places);
  });
  afterAll(async () => {
    provider.stop();
    await Promise.allSettled(Object.values(replicas).map((replica) => replica.do('close')));
    await deployment.stop();
  });

  it.each(CASES.map((story, i) => [story, `keys.${i}`]))(
    'charges and books once: %s finishes',
    async (story, id) => {
      const paused = new Map<Replica<Commands>, Promise<unknown>>();
      async function resume(replica: Replica<Commands>) {
        replica.signal('SIGCONT');
        await paused.get(replica);
        paused.delete(replica);
      }
      /** Whether the trouble has struck. On a slow machine, an attempt can lose its lease before. */
      function payWith(replica: Replica<Commands>, trouble: (typeof TROUBLES)[string]) {
        const isPause = trouble === 'transfer' || trouble === 'receipt';
        provider.script.splice(0, Infinity, ...(isPause ? [] : [trouble]));
        const call = replica.do('pay', id).catch(() => undefined);
        return new Promise<boolean>((resolve) => {
          provider.onRequest = (_, path) => {
            if (path !== `/${trouble}`) return;
            replica.signal('SIGSTOP');
            paused.set(replica, call);
            resolve(true);
          };
          void call.then(() => resolve(!isPause && provider.script.length === 0));
        }).finally(() => (provider.onRequest = undefined));
      }

      await deployment.sql.query(`INSERT INTO invoice (id) VALUES ('${id}')`);
      for (const part of story.split(', ')) {
        const replica = replicas[part.slice(0, 3) as Version];
        const trouble = TROUBLES[part.slice(4)];
        await resume(replica);
        if (trouble) await until(part, () => payWith(replica, trouble));
        else await eventually(() => replica.do('pay', id));
      }
      for (const replica of paused.keys()) await resume(replica);
      for (const replica of [replicas.old, replicas.new]) await eventually(() => replica.do('pay', id));

      expect(provider.transfers.filter(({ invoice }) => invoice === id)).toHaveLength(1);
      expect(await deployment.sql.query(`SELECT bookings FROM invoice WHERE id = '${id}'`)).toEqual([
        { bookings: 1 },
      ]);
      expect(await replicas.new.do('unfinished')).toEqual([]);
    },
  );
});
