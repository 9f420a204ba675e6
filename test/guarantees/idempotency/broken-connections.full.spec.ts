import { setTimeout as sleep } from 'node:timers/promises';

import { IdempotencyService, type IdempotencyStore } from 'nestjs-distributed-lock';
import { redisIdempotencyStore } from 'nestjs-distributed-lock/redis';
import { createIdempotencyTable, typeormIdempotencyStore } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { useTimeWithoutStalls } from '../../support/clocks.js';
import { describeWithServers, startMariaDb, startPostgres, startRedis } from '../../support/servers/index.js';
import { BreakingLine, BREAKS, untilPaid, wordOf, type Break } from './broken-connections.js';
import { until } from '../../support/eventually.js';

/** The long ones first: the short ones come and go meanwhile, one after the other. */
const OUTAGES_MS = [12_000, 200];
const PACE_MS = 150;

/** A call as its store sees it: the requests, in order. */
const SHORT = { requests: ['claim', 'completion'], leaseMs: 30_000 } as const;
/** The long outage is longer than its lease. */
const RENEWED = { requests: ['claim', 'renewal', 'completion'], leaseMs: 4_500 } as const;

interface Trouble {
  readonly call: typeof SHORT | typeof RENEWED;
  readonly request: 'claim' | 'renewal' | 'completion';
  readonly how: Break;
  readonly outageMs: number;
  /** A load balancer may send the next try to one whose connection never broke. */
  readonly nextTryAt: 'the same replica' | 'another replica';
}

interface Outcome extends Omit<Trouble, 'call'> {
  readonly reported: string;
  readonly retryResult: string;
  readonly effectsWhenReported: number;
  readonly effects: number;
}

const TROUBLES = OUTAGES_MS.flatMap((outageMs): Trouble[] => {
  const same = { call: RENEWED, outageMs, nextTryAt: 'the same replica' } as const;
  const other = { call: SHORT, outageMs, nextTryAt: 'another replica' } as const;
  return [
    ...BREAKS.flatMap((how) => RENEWED.requests.map((request) => ({ ...same, request, how }))),
    { ...other, request: 'claim', how: 'before the response arrives' },
    { ...other, request: 'claim', how: 'and stays unresponsive' },
    { ...other, request: 'completion', how: 'before the request arrives' },
  ];
});

interface Server {
  readonly url: string;
  readonly port: number;
  stop(): Promise<void>;
}

/** Replicas of an application, each with its own way to one server. */
class Replicas {
  readonly #other: IdempotencyService;

  constructor(
    private readonly server: Server,
    private readonly storeAt: (url: string) => IdempotencyStore,
  ) {
    this.#other = new IdempotencyService({ store: storeAt(server.url) });
  }

  async sufferAll(): Promise<Outcome[]> {
    const ready: (() => Promise<Outcome>)[] = [];
    for (const [nr, trouble] of TROUBLES.entries()) ready.push(await this.#prepare(`payout:${nr}`, trouble));
    const begun = ready.map((suffer, nr) => sleep(nr * PACE_MS).then(suffer));
    const outcomes = await Promise.all(begun);
    await this.#other.close();
    return outcomes;
  }

  async #prepare(key: string, trouble: Trouble): Promise<() => Promise<Outcome>> {
    const line = await BreakingLine.to(this.server.port);
    const url = new URL(this.server.url);
    url.port = String(line.port);
    const replica = new IdempotencyService({ store: this.storeAt(url.href) });
    const warmUp = () => untilPaid(() => replica.runOnce(`warm ${key}`, {}, () => 'paid'));
    await warmUp();
    return async () => {
      // The pool may have closed its idle connection. The fault would then hit the handshake instead of the request.
      await warmUp();
      const outcome = await this.#suffer(key, trouble, line, replica);
      await replica.close();
      await line.stop();
      return outcome;
    };
  }

  async #suffer(
    key: string,
    { call, ...trouble }: Trouble,
    line: BreakingLine,
    replica: IdempotencyService,
  ): Promise<Outcome> {
    let effects = 0;
    const pay = async (): Promise<string> => {
      effects += 1;
      // The first renewal must be on the wire before the completion, or both could travel as one request.
      if (call === RENEWED && trouble.request !== 'claim')
        await until('a renewal is sent', () => line.requests >= 2);
      return `paid by body ${effects}`;
    };
    // Whoever takes a call that never began for a crashed one would need an operator.
    const options = { leaseMs: call.leaseMs, waitMs: 0, onCrash: 'reject' } as const;

    const breakAt = 1 + (call.requests as readonly string[]).indexOf(trouble.request);
    line.breakAt(breakAt, trouble.how, trouble.outageMs);
    const reported = await replica.runOnce(key, options, pay).catch(wordOf);
    const effectsWhenReported = effects;
    expect(line.requests).toBeGreaterThanOrEqual(breakAt);

    const next = trouble.nextTryAt === 'the same replica' ? replica : this.#other;
    await line.healed;
    const retryResult = await untilPaid(() => next.runOnce(key, options, pay));
    return { ...trouble, reported, effectsWhenReported, retryResult, effects };
  }
}

function tableAt(type: 'postgres' | 'mariadb') {
  return (url: string) => typeormIdempotencyStore({ dataSource: new DataSource({ type, url }), poolSize: 1 });
}

// The proxies run in this process, so its stall would time out a call before its fault.
useTimeWithoutStalls();

describeWithServers(['redis', 'postgres', 'mariadb'], 'an idempotent call whose connection breaks', () => {
  const servers: Server[] = [];
  let outcomes: Record<string, readonly Outcome[]>;

  beforeAll(async () => {
    servers.push(...(await Promise.all([startRedis(), startPostgres(), startMariaDb()])));
    const [redis, postgres, mariadb] = servers as [Server, Server, Server];
    await createIdempotencyTable(new DataSource({ type: 'postgres', url: postgres.url }));
    await createIdempotencyTable(new DataSource({ type: 'mariadb', url: mariadb.url }));
    const [onRedis, onPostgres, onMariaDb] = await Promise.all([
      new Replicas(redis, (url) => redisIdempotencyStore({ url })).sufferAll(),
      new Replicas(postgres, tableAt('postgres')).sufferAll(),
      new Replicas(mariadb, tableAt('mariadb')).sufferAll(),
    ]);
    outcomes = { Redis: onRedis, PostgreSQL: onPostgres, MariaDB: onMariaDb };
  });
  afterAll(() => Promise.all(servers.map((server) => server.stop())));

  describe.each(['Redis', 'PostgreSQL', 'MariaDB'])(
    'to %s, at any request, for 200 ms and for 12 s',
    (name) => {
      it('reports its true outcome: it was carried out, or it did not start', () => {
        const wrong = outcomes[name]?.filter(({ reported, effectsWhenReported }) =>
          effectsWhenReported === 1 ? reported !== 'paid by body 1' : !reported.startsWith('not-started'),
        );
        expect(wrong).toEqual([]);
      });

      it('is carried out once, and the retry is replayed or runs once the connection is back', () => {
        const wrong = outcomes[name]?.filter(
          (outcome) => outcome.retryResult !== 'paid by body 1' || outcome.effects !== 1,
        );
        expect(wrong).toEqual([]);
      });
    },
  );
});
