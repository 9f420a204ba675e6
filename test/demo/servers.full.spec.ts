import { setTimeout as sleep } from 'node:timers/promises';

import { describeWithServers, startPostgres, type TestServer } from '../support/servers/index.js';
import { documentedPermissions, startSecuredRedis } from '../support/servers/secured-stores.js';
import {
  COMPILE_TIMEOUT_MS,
  compileDemo,
  LARGEST_FILE,
  SAMPLE,
  withDemo,
  withLongLeaseDemo,
} from './demo-run.js';
import { expectDuplicatesToBeReplayed, expectToAddUp } from './expect-account.js';
import { leftInPostgres } from './leftovers.js';

/** Seconds, and minutes on a busy machine. */
const RUN_TIMEOUT_MS = 600_000;
const AWAY_MS = 2_500;

/** With its append-only file, as the checklist requires. Without it, the kill loses the calls between booking and receipt. */
const startRedisWithTls = () =>
  startSecuredRedis(
    'redis',
    ['appendonly yes'],
    `~lock:* &lock:* ~idempotency:* ${documentedPermissions('redis-steps')}`,
  );
const urlOf = ({ url, folder }: TestServer) =>
  url.startsWith('rediss:') ? `${url}?ssl_ca_certs=${folder}/tls-ca.pem` : url;

describe.each([
  ['redis', startRedisWithTls, 'pause'],
  ['postgres', startPostgres, 'kill'],
] as const)('the demo with %s', (kind, start, faults) => {
  describeWithServers([kind], 'on a real server', () => {
    let server: TestServer;
    beforeAll(async () => {
      compileDemo();
      server = await start();
    }, COMPILE_TIMEOUT_MS);
    afterAll(() => server.stop());

    if (kind === 'postgres')
      it(
        'charges every invoice once while each message comes twice and workers are paused and killed',
        () =>
          withLongLeaseDemo(
            ['--input', LARGEST_FILE, '--store', urlOf(server), '--seed', '5', '--json'],
            async (run) => {
              await expectToAddUp(run, LARGEST_FILE);
              expectDuplicatesToBeReplayed(run, 12);
              expect(run.account).toMatchObject({ pauses: 12, kills: 6 });
            },
          ),
        RUN_TIMEOUT_MS,
      );

    it(
      'goes on when the server is killed in the middle and comes back',
      () =>
        withDemo(['--store', urlOf(server), '--faults', faults, '--seed', '6', '--json'], async (run) => {
          await run.underWay();
          await server.kill();
          const settledBefore = run.settled;
          await sleep(AWAY_MS);
          await server.start();
          await expectToAddUp(run, SAMPLE);
          expect(settledBefore).toBeLessThan(run.account.invoices);
        }),
      RUN_TIMEOUT_MS,
    );

    if (kind === 'postgres') {
      it('has left nothing in the database', async () => {
        expect(await leftInPostgres(server.url)).toEqual([]);
      });
    }
  });
});
