import { fork } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';

import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import { databases } from '../../../../support/databases.js';
import { type RedisSentinel, startProxy, startRedis } from '../../../../support/servers/index.js';
import type { Commands } from './billing-process.js';
import { ProviderServer } from './provider-server.js';

const RUNNER = join(import.meta.dirname, '../../../../support/processes/run-typescript.mjs');

/** While `failing` has a row, some writes fail at once, and some at their COMMIT. A rollback does not undo `nextval()`. */
const SCHEMA = `
  CREATE TABLE invoice (id varchar PRIMARY KEY, status varchar NOT NULL DEFAULT 'OPEN', booked int NOT NULL DEFAULT 0,
    "fromWallet" int NOT NULL DEFAULT 0, "lockToken" bigint NOT NULL DEFAULT 0);
  CREATE TABLE failing ();
  CREATE SEQUENCE writes;
  CREATE SEQUENCE failed_writes;
  CREATE FUNCTION fail_sometimes() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF EXISTS (SELECT FROM failing) AND nextval('writes') % 37 IN (5, 11) THEN
      RAISE 'write % has failed', nextval('failed_writes');
    END IF;
    RETURN NULL;
  END $$;
  CREATE TRIGGER at_once AFTER UPDATE OF booked, status ON invoice FOR EACH ROW EXECUTE FUNCTION fail_sometimes();
  CREATE CONSTRAINT TRIGGER at_commit AFTER UPDATE OF booked, status ON invoice INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION fail_sometimes();`;

export class Replica {
  readonly ready;
  /** Resolves with the signal that ended it, or else with its exit code. */
  readonly exited;
  readonly #child;
  readonly #waiting = new Map<number, (reply: { value?: unknown; error?: string }) => void>();
  #lastId = 0;

  constructor(places: object) {
    const script = join(import.meta.dirname, 'billing-process.ts');
    this.#child = fork(RUNNER, [script, JSON.stringify(places)], { execArgv: ['--no-warnings'] });
    this.#child.on('message', (reply: { id: number; error?: string }) =>
      this.#waiting.get(reply.id)?.(reply),
    );
    this.exited = once(this.#child, 'exit').then(([code, signal]) => String(signal ?? code));
    this.ready = this.#reply(0);
  }

  get pid() {
    return this.#child.pid;
  }

  do<Name extends keyof Commands>(name: Name, ...args: Parameters<Commands[Name]>) {
    const id = (this.#lastId += 1);
    this.#child.send([id, name, args], () => undefined); // If the process is gone, `#reply()` rejects.
    return this.#reply(id) as Promise<Awaited<ReturnType<Commands[Name]>>>;
  }

  signal(signal: NodeJS.Signals) {
    this.#child.kill(signal);
  }

  async #reply(id: number) {
    const { value, error } = await new Promise<{ value?: unknown; error?: string }>((resolve) => {
      this.#waiting.set(id, resolve);
      void this.exited.then((how) => resolve({ error: `the replica has exited with ${how}` }));
    });
    if (error) throw new Error(error);
    return value;
  }
}

export type Deployment = Awaited<ReturnType<typeof deploy>>;

/**
 * Three replicas. They reach the store of locks and records through one proxy, and the invoices through another. With
 * `sentinel`, the locks are there, and so are records on Redis.
 */
export async function deploy(records: 'redis' | 'postgres', sentinel?: RedisSentinel) {
  const database = await databases.postgres.start();
  const sql = await database.connect();
  await createLockTables(sql);
  await sql.query(SCHEMA);
  const redis = records === 'redis' && !sentinel ? await startRedis() : undefined;
  const [toStore, toDatabase] = [
    await proxyFor(redis?.url ?? database.place),
    await proxyFor(database.place),
  ];
  const provider = new ProviderServer();
  const addresses = sentinel?.sentinels.map(({ host, port }) => `${host}:${port}`);
  const store = sentinel ? `redis+sentinel://${addresses!.join()}/${sentinel.name}` : toStore.url;
  const places = {
    store,
    records: sentinel && records === 'postgres' ? toStore.url : undefined,
    database: toDatabase.url,
    provider: await provider.start(),
  };
  const replicas = [1, 2, 3].map(() => new Replica(places));
  return {
    sql,
    provider,
    replicas,
    toStore: toStore.proxy,
    toDatabase: toDatabase.proxy,
    async replace(replica: Replica) {
      await replica.exited;
      const next = (replicas[replicas.indexOf(replica)] = new Replica(places));
      await next.ready;
    },
    async stop() {
      for (const replica of replicas) replica.signal('SIGKILL');
      await Promise.all(replicas.map(({ exited }) => exited));
      provider.stop();
      await Promise.all([toStore.proxy.stop(), toDatabase.proxy.stop(), redis?.stop()]);
      await database.stop();
    },
  };
}

async function proxyFor(place: string) {
  const url = new URL(place);
  const proxy = await startProxy(Number(url.port));
  url.port = String(proxy.port);
  return { proxy, url: url.href };
}
