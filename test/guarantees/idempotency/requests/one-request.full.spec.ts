import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';

import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import {
  describeWithServers,
  startPostgres,
  startRedis,
  type TestServer,
} from '../../../support/servers/index.js';
import { eventually } from '../../../support/eventually.js';
import { Effect, Invoice } from './billing.js';

const RUNNER = join(__dirname, '../../../support/processes/run-typescript.mjs');
const WARNING = 40;
/** Of one client, as the throttler of the application has it. */
const REQUESTS_A_MINUTE = 50;

interface LogLine {
  readonly level: number;
  readonly msg: string;
  readonly tenant?: string;
  readonly invoice?: string;
  readonly req?: { readonly url: string };
}

interface ChargeResponse {
  readonly status: number;
  readonly body: unknown;
  readonly replayed: boolean;
}

/** One of the application's processes. */
class Replica {
  #log = '';
  #port: Promise<unknown>;
  readonly #child: ChildProcess;

  constructor(env: NodeJS.ProcessEnv) {
    this.#child = spawn(process.execPath, [RUNNER, join(__dirname, 'application-process.ts')], {
      env: { ...process.env, ...env },
      stdio: ['ignore', 'pipe', 'inherit', 'ipc'],
    });
    this.#child.stdout?.on('data', (chunk: Buffer) => (this.#log += chunk.toString()));
    const ended = once(this.#child, 'exit').then(() => {
      throw new Error(`it ended: ${this.#log}`);
    });
    this.#port = Promise.race([once(this.#child, 'message').then(([port]) => port as unknown), ended]);
  }

  get log(): readonly LogLine[] {
    const whole = this.#log.slice(0, this.#log.lastIndexOf('\n') + 1);
    return whole
      .split('\n')
      .filter(Boolean)
      .map((line) => JSON.parse(line) as LogLine);
  }

  async charge(invoice: string, key: string, tenant: string): Promise<ChargeResponse> {
    const url = `http://127.0.0.1:${String(await this.#port)}/invoices/${invoice}/charge`;
    const headers = { 'Idempotency-Key': key, 'X-Tenant': tenant };
    const response = await fetch(url, { method: 'POST', headers });
    const replayed = response.headers.get('Idempotent-Replayed') === 'true';
    return { status: response.status, body: await response.json(), replayed };
  }

  /** As a deploy does it. */
  async stop(): Promise<void> {
    const ended = once(this.#child, 'close');
    this.#child.kill('SIGTERM');
    await ended;
  }

  kill(): void {
    this.#child.kill('SIGKILL');
  }
}

describeWithServers(
  ['postgres', 'redis'],
  'An application with cls, throttler, pino, transactions, commands and jobs',
  () => {
    let servers: TestServer[];
    let database: DataSource;
    let replicas: readonly [Replica, Replica];
    let invoices = 0;

    beforeAll(async () => {
      const [postgres, redis] = await Promise.all([startPostgres(), startRedis()]);
      servers = [postgres, redis];
      database = await new DataSource({
        type: 'postgres',
        url: postgres.url,
        entities: [Invoice, Effect],
        synchronize: true,
      }).initialize();
      await createLockTables(database);
      const env = { DATABASE_URL: postgres.url, REDIS_URL: redis.url };
      replicas = [new Replica(env), new Replica(env)];
    });
    afterAll(async () => {
      for (const replica of replicas) replica.kill();
      await database.destroy();
      await Promise.all(servers.map((server) => server.stop()));
    });

    const charge = (replica: 0 | 1, invoice: string, key: string, tenant = 'acme'): Promise<ChargeResponse> =>
      replicas[replica].charge(invoice, key, tenant);

    /** What was done for an invoice, once both halves are. */
    const effectsOf = (id: string): Promise<Effect[]> =>
      eventually(async () => {
        const { status } = await database.getRepository(Invoice).findOneByOrFail({ id });
        expect(status).toBe('BOOKED');
        return database.getRepository(Effect).find({ where: { invoice: id }, order: { nr: 'ASC' } });
      });

    const open = async (): Promise<string> => {
      const id = `${(invoices += 1)}`;
      await database.getRepository(Invoice).insert({ id, lockToken: 0 });
      return id;
    };

    it('charges and books once for one request, each under a lock of the tenant, with growing tokens', async () => {
      const id = await open();
      expect(await charge(0, id, 'a key')).toEqual({
        status: 201,
        body: { id, result: 'charged' },
        replayed: false,
      });
      const effects = await effectsOf(id);
      expect(effects).toMatchObject([
        { what: 'charge', tenant: 'acme' },
        { what: 'book', tenant: 'acme' },
      ]);
      const [first, second] = effects.map(({ token }) => Number(token)) as [number, number];
      expect(second).toBeGreaterThan(first);
      const fences = await database.query('SELECT key, token FROM lock_fence WHERE key LIKE $1', [
        `%invoice:${id}`,
      ]);
      expect(fences).toEqual([{ key: `billing:~acme:invoice:${id}`, token: `${second}` }]);
    });

    it('gives a repeated request the first response, on another replica as well, and does nothing more', async () => {
      const id = await open();
      const first = await charge(0, id, 'repeated');
      await effectsOf(id);
      expect(await charge(1, id, 'repeated')).toEqual({ ...first, replayed: true });
      expect(await charge(0, id, 'repeated')).toEqual({ ...first, replayed: true });
      expect(await effectsOf(id)).toHaveLength(2);
    });

    it('charges once for two requests at once with one key; the one that came too early gets the response later', async () => {
      const id = await open();
      const responses = await Promise.all([charge(0, id, 'at once'), charge(1, id, 'at once')]);
      const charged = { status: 201, body: { id, result: 'charged' } };
      expect(responses.filter(({ replayed }) => !replayed)).toContainEqual({ ...charged, replayed: false });
      for (const { status } of responses) expect([201, 409]).toContain(status);
      expect(await charge(1, id, 'at once')).toEqual({ ...charged, replayed: true });
      expect(await effectsOf(id)).toHaveLength(2);
    });

    it('charges each invoice once, and logs each line for its own request, when many with many keys come at once', async () => {
      const ids = await Promise.all(Array.from({ length: 4 }, open));
      const tenantOf = (id: string): string => `tenant-${Number(id) % 2}`;
      const insist = async (replica: 0 | 1, id: string, key: string): Promise<number> => {
        const { status } = await charge(replica, id, key, tenantOf(id));
        return status === 423 ? insist(replica, id, key) : status; // on a slow machine the others may take all of `waitMs`
      };
      const calls = ids.flatMap((id) =>
        ([0, 1, 0, 1] as const).map((replica, i) => insist(replica, id, `${id}-${i}`)),
      );
      expect(await Promise.all(calls)).toEqual(calls.map(() => 201));
      for (const id of ids) {
        const effects = await effectsOf(id);
        expect(effects).toMatchObject([
          { what: 'charge', tenant: tenantOf(id) },
          { what: 'book', tenant: tenantOf(id) },
        ]);
      }
      const logged = (): string[] =>
        replicas
          .flatMap(({ log }) => log)
          .filter(({ invoice = '' }) => ids.includes(invoice))
          .map(({ msg, invoice, tenant, req }) => `${msg} ${invoice} for ${tenant} in ${req?.url}`);
      const expected = ids.flatMap((id) => [
        `charged ${id} for ${tenantOf(id)} in /invoices/${id}/charge`,
        `booked ${id} for ${tenantOf(id)} in undefined`,
      ]);
      await eventually(() => expect(logged().sort()).toEqual(expected.sort()));
    });

    it('does nothing for a request that the throttler rejects, and claims no key for it', async () => {
      const [known, id] = [await open(), await open()];
      const flood = await Promise.all(
        Array.from({ length: REQUESTS_A_MINUTE + 1 }, () => charge(0, known, 'flood')),
      );
      expect(flood.map(({ status }) => status)).toContain(429);
      expect(await charge(0, id, 'throttled')).toMatchObject({ status: 429 });
      expect(await charge(1, id, 'throttled')).toMatchObject({ status: 201, replayed: false });
      expect(await effectsOf(id)).toHaveLength(2);
    });

    it('logs no warning in all of this, up to its end', async () => {
      await Promise.all(replicas.map((replica) => replica.stop()));
      expect(replicas.flatMap(({ log }) => log).filter(({ level }) => level >= WARNING)).toEqual([]);
    });
  },
);
