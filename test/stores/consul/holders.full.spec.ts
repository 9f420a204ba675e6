import { setTimeout as pause } from 'node:timers/promises';

import { LockService } from 'nestjs-distributed-lock';
import { consulStore } from 'nestjs-distributed-lock/consul';

import { describeWithServers, startConsul, type ConsulServer } from '../../support/servers/index.js';
import { expectLossLearned, startHolder, type Holder } from '../../support/processes/holder.js';
import { succeed } from '../../support/succession.js';
import { expectTaken } from '../../support/expect-taken.js';

const TTL_MS = 1_500;
/** Consul expires a session after twice its TTL, or slightly later. */
const SESSION_LIFETIME_MS = 2 * TTL_MS;
const LOCK_DELAY_MS = 2_000;

describeWithServers(['consul'], 'a process that holds a lock on Consul', () => {
  let server: ConsulServer;
  let successor: LockService;
  const holders: Holder[] = [];

  beforeAll(async () => {
    server = await startConsul();
    successor = new LockService({ stores: { default: consulStore({ url: server.url }) } });
    await successor.open();
  });
  afterEach(() => holders.splice(0).forEach((holder) => holder.kill()));
  afterAll(async () => {
    await successor.close(0);
    await server.stop();
  });

  it('is succeeded within two ttls and a second when it is killed and has no lock-delay, but not at once', async () => {
    const holder = await stopped('killed');
    holder.kill();
    await expectTaken(successor, 'killed');
    const next = await succeed(successor, 'killed', SESSION_LIFETIME_MS);
    await next.release();
  });

  it('is succeeded after its lock-delay on top of that, if it has one', async () => {
    const holder = await stopped('delayed', `?lockDelayMs=${LOCK_DELAY_MS}`);
    holder.kill();
    const waiting = successor.acquire('delayed', { waitMs: 60_000 });
    const taken = waiting.then(() => performance.now());
    let heldAtMs = 0;
    for (let held = true; held; await pause(10)) {
      const sentAtMs = performance.now();
      held = (await server.send('GET', 'kv/lock/delayed')) !== undefined;
      if (held) heldAtMs = sentAtMs;
    }
    await (await waiting).release();
    expect((await taken) - heldAtMs).toBeGreaterThanOrEqual(LOCK_DELAY_MS - 50);
  });

  it('detects its loss at the first check after a pause beyond its TTL, before it sends any command', async () => {
    const holder = await stopped('stopped');
    const next = await successor.acquire('stopped', { waitMs: 60_000 });
    await expectLossLearned(holder, next);
  });

  async function stopped(key: string, options = ''): Promise<Holder> {
    const holder = startHolder({ place: `consul:${server.url}${options}`, key, ttlMs: TTL_MS });
    holders.push(holder);
    await holder.stopped();
    return holder;
  }
});
