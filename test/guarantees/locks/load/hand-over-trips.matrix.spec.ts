// Counts the requests that lie between two holders of a busy key. See docs/adr/0036-replicas-take-turns.md.

import { Test } from '@nestjs/testing';
import { TypeOrmModule } from '@nestjs/typeorm';
import { Redis } from 'ioredis';
import { DistributedLockModule, Idempotent, Locked } from 'nestjs-distributed-lock';
import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Entity, PrimaryColumn } from 'typeorm';

import { deferred } from '../../../support/deferred.js';
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import {
  describeWithServers,
  startPostgres,
  startProxy,
  startRedis,
} from '../../../support/servers/index.js';

@Entity()
@FencedBy('loan:<id>')
class Loan {
  @PrimaryColumn('text') id!: string;
  @LockTokenColumn() lockToken!: number;
}

/** Names a request to Redis by its keys. Nothing awaits the others, such as a change of the queue. */
function tripOf(request: string): string | undefined {
  if (request.includes('lock:fence')) return 'acquire';
  if (request.includes(':queue')) return undefined;
  if (request.includes(':owner')) return 'release';
  return request.includes('idempotency:open') ? 'record' : undefined;
}

describeWithServers(['redis', 'postgres'], 'the hand-over of a busy key', () => {
  const opened = new Opened();

  it.each([
    ['stop', ['release', 'acquire', 'fence', 'record']],
    ['rerun', ['release', 'acquire', 'fence']],
  ] as const)("with onCrash: '%s' sends %j", async (onCrash, expected) => {
    class Loans {
      @Idempotent('instalment:<id>:<paymentId>', { onCrash, leaseMs: 600_000, fingerprint: false })
      @Locked('loan:<id>', { ttlMs: 600_000, waitMs: 600_000 })
      async book(id: string, paymentId: string, work: () => unknown) {
        await work();
        return { id, paymentId };
      }
    }
    const trips: (string | undefined)[] = [];
    const [redis, postgres] = [opened.server(await startRedis()), opened.server(await startPostgres())];
    const toRedis = opened.server(await startProxy(redis.port, (chunk) => trips.push(tripOf(String(chunk)))));
    const toPostgres = opened.server(
      await startProxy(postgres.port, (chunk) => chunk.includes('shop:loan:1') && trips.push('fence')),
    );
    async function startReplica(): Promise<Loans> {
      const url = postgres.url.replace(`:${postgres.port}`, `:${toPostgres.port}`);
      const imports = [
        TypeOrmModule.forRoot({ type: 'postgres', url, entities: [Loan], synchronize: true }),
        DistributedLockModule.forRoot({ store: `redis://127.0.0.1:${toRedis.port}`, namespace: 'shop' }),
      ];
      const app = await Test.createTestingModule({ imports, providers: [Loans] }).compile();
      opened.atEnd(() => app.close());
      return (await app.init()).get(Loans);
    }
    const [first, second] = [await startReplica(), await startReplica()];
    const client = new Redis(redis.url);
    opened.atEnd(() => client.quit());

    async function handOver(round: number): Promise<string[]> {
      const [begun, end] = [deferred(), deferred()];
      let between: string[] = [];
      const held = first.book('1', `${round}a`, () => (begun.resolve(), end.promise));
      await begun.promise;
      const next = second.book(
        '1',
        `${round}b`,
        () => (between = trips.filter((trip) => trip !== undefined)),
      );
      await until(
        'the second replica queues',
        async () => (await client.strlen('lock:{shop:loan:1}:queue')) > 0,
      );
      trips.length = 0;
      end.resolve();
      await Promise.all([held, next]);
      // A try that was on its way has found the key busy.
      return between.slice(between.indexOf('release'));
    }
    await handOver(0); // loads the scripts, and prepares the statements
    expect(await handOver(1)).toEqual(expected);
  });
});
