import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { DataSource } from 'typeorm';

import { memoryStore, type Lease, type LockStore } from 'nestjs-distributed-lock';
import { createLockTables, typeormStore } from 'nestjs-distributed-lock/typeorm';

import {
  describeWithServers,
  startMariaDb,
  startMySql,
  startPostgres,
  startProxy,
  startStopping,
  type TcpProxy,
  type TestServer,
} from '../../../support/servers/index.js';
import {
  LARGE,
  LATE,
  Meeting,
  Party,
  sectionNames,
  type SectionName,
  watch,
  watching,
} from './dead-owners-sections.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { elsewhere } from '../../../support/owners.js';

const LIMIT_MS = 120_000;
const START = { postgres: startPostgres, mariadb: startMariaDb, mysql: startMySql };
type Kind = keyof typeof START;
const KINDS = Object.keys(START) as Kind[];
/** As most applications have it: a user that owns nothing but its tables. */
const ORDINARY_USER: Readonly<Record<Kind, readonly string[]>> = {
  postgres: ['CREATE ROLE billing LOGIN', 'GRANT ALL ON ALL TABLES IN SCHEMA public TO billing'],
  mariadb: ["CREATE USER billing@'%'", "GRANT ALL ON app.* TO billing@'%'"],
  mysql: ["CREATE USER billing@'%'", "GRANT ALL ON app.* TO billing@'%'"],
};
/**
 * Run concurrently on MariaDB and MySQL, the transactions of idempotent calls would wait for each other's gap locks.
 */
const LAST_ONLY: readonly SectionName[] = ['a large result', 'a transactional idempotent call'];
/** MariaDB and MySQL support no shorter limit. */
const SHORTEST_MS = 1_000;
/** The limit of successors: this process may be slow. */
const SUCCESSOR_LIMIT_MS = 3_000;
/** Its last statement is COMMIT. */
const CONTROL = { section: 'transaction()', statement: 3 } as const;
/** After this long, a large response has begun and is not complete. */
const READING_MS = 10;

/** An owner freezes before it sends this statement of its section, and after the response to the previous one. */
interface CrashPoint {
  readonly id: string;
  readonly name: string;
  readonly section: SectionName;
  readonly statement: number;
}

/** A server with a successor on it, and with old owners that reach it over a network that can freeze. */
class Scene {
  readonly crashPoints: CrashPoint[] = [];
  readonly #leases: Lease[] = [];
  readonly #parties: Party[] = [];
  readonly #store: LockStore = memoryStore();

  private constructor(
    readonly kind: Kind,
    private readonly server: TestServer,
    private readonly proxy: TcpProxy,
    private readonly admin: DataSource,
  ) {}

  static async set(kind: Kind): Promise<Scene> {
    const server = await START[kind]();
    const admin = await connect(kind, { url: server.url, synchronize: true });
    await createLockTables(admin);
    for (const statement of ORDINARY_USER[kind]) await admin.query(statement);
    return new Scene(kind, server, await startProxy(server.port), admin);
  }

  /** As an ordinary user reaches it. */
  urlOver(port = this.server.port): string {
    return Object.assign(new URL(this.server.url), { username: 'billing', port: String(port) }).href;
  }

  async party(
    on: 'direct' | 'frozen',
    idleLimitMs: number | false | undefined,
    storeOn: (dataSource: DataSource) => LockStore = () => this.#store,
  ): Promise<Party> {
    const url = this.urlOver(on === 'frozen' ? this.proxy.port : undefined);
    const dataSource = await connect(this.kind, { url, poolSize: 50 });
    watch(dataSource);
    const party = new Party(dataSource, storeOn(dataSource), idleLimitMs);
    await party.warmUp();
    this.#parties.push(party);
    return party;
  }

  /** Each statement that a section sends under its lock is a crash point. */
  async findCrashPoints(party: Party): Promise<void> {
    for (const section of sectionNames) {
      const statements: string[] = [];
      const id = await this.insert(`whole-${sectionNames.indexOf(section)}`);
      await watching(
        async (sql) => void statements.push(sql),
        () => party.run(section, id, 'WHOLE'),
      );
      const taken = statements.findIndex((sql) => /GET_LOCK|pg_advisory/.test(sql));
      const first = LAST_ONLY.includes(section) ? statements.length - 1 : taken + 1;
      for (const [statement, sql] of statements.entries()) {
        if (statement < first) continue;
        const name = `${this.kind}: ${section}, before statement ${statement + 1}, ${sql.slice(0, 20)}`;
        this.crashPoints.push({
          id: await this.insert(`${this.crashPoints.length}`),
          name,
          section,
          statement,
        });
      }
    }
  }

  async insert(id: string): Promise<string> {
    await this.admin.getRepository(Invoice).insert({ id, address: { city: 'Rome' } });
    return id;
  }

  /** Resolves when all owners are frozen. `ended` resolves after {@link thaw}. */
  async standStill(
    owners: readonly (readonly [Party, CrashPoint])[],
  ): Promise<{ readonly ended: Promise<unknown> }> {
    const begun = new Meeting(owners.length);
    const still = new Meeting(owners.length);
    const frozen = still.complete.then(async () => {
      await sleep(READING_MS);
      this.proxy.freeze();
    });
    const attempts: Promise<unknown>[] = [];
    // One lock at a time: concurrent acquisitions would share the timeout for raising their fences.
    for (const [party, { id, section, statement }] of owners) {
      let left = statement;
      const watcher = async (sql: string): Promise<void> => {
        if (left-- === 0) await (still.come(), sql === LARGE ? still.complete : frozen);
      };
      await new Promise<void>((resolve) => {
        const begin = async (lease?: Lease): Promise<void> => {
          if (lease) this.#leases.push(lease);
          resolve();
          await begun.come();
        };
        const late = elsewhere(() => watching(watcher, () => party.run(section, id, LATE, begin)));
        // On a busy machine, the idle limit may end it before all owners have arrived.
        const given = late.catch(() => {
          if (left >= 0) void still.come();
        });
        attempts.push(given);
      });
    }
    await frozen;
    return { ended: Promise.all(attempts) };
  }

  /** Expires the leases in the store, as the TTL would. */
  async giveAway(): Promise<void> {
    for (const { qualifiedKey: key, ownerId } of this.#leases)
      await this.#store.release({ key, ownerId, keepForMs: 0 }, 1_000);
  }

  thaw(): void {
    this.proxy.thaw();
  }

  /** The status of the row of each crash point, by its name. */
  async statuses(): Promise<Readonly<Record<string, string>>> {
    const rows = await this.admin.getRepository(Invoice).find();
    const statusOf = new Map(rows.map(({ id, status }) => [id, status]));
    return Object.fromEntries(this.crashPoints.map(({ id, name }) => [name, statusOf.get(id) ?? 'gone']));
  }

  async statusOf(id: string): Promise<string> {
    return (await this.admin.getRepository(Invoice).findOneByOrFail({ id })).status;
  }

  async strike(): Promise<void> {
    for (const party of this.#parties) await party.stop();
    await this.admin.destroy();
    await this.proxy.stop();
    await this.server.stop();
  }
}

/** As every client does it. */
async function again(work: () => Promise<unknown>, tries = 10): Promise<unknown> {
  return work().catch((error: unknown) =>
    tries > 1 ? again(work, tries - 1) : Promise.reject(error as Error),
  );
}

function connect(type: Kind, options: object): Promise<DataSource> {
  const entities = [Invoice, InvoiceLine, Label];
  return new DataSource({
    type,
    entities,
    poolErrorHandler: () => undefined,
    ...options,
  }).initialize();
}

describeWithServers(KINDS, 'An owner that freezes at any statement', () => {
  let scenes: readonly Scene[] = [];

  beforeAll(async () => {
    scenes = await Promise.all(KINDS.map((kind) => Scene.set(kind)));
  }, LIMIT_MS);
  afterAll(() => Promise.all(scenes.map((scene) => scene.strike())), LIMIT_MS);

  it(
    'does not block its successor, and writes nothing afterwards',
    async () => {
      const statuses = await Promise.all(
        scenes.map(async (scene) => {
          const successor = await scene.party('direct', SUCCESSOR_LIMIT_MS);
          await scene.findCrashPoints(successor);
          const { crashPoints } = scene;
          const [old, unlimited] = [
            await scene.party('frozen', SHORTEST_MS),
            await scene.party('frozen', false),
          ];
          const control = {
            ...(crashPoints.at(-1) as CrashPoint),
            id: await scene.insert('control'),
            ...CONTROL,
          };
          const { ended } = await scene.standStill([
            ...crashPoints.map((crashPoint) => [old, crashPoint] as const),
            [unlimited, control],
          ]);
          await scene.giveAway();
          let entered = false;
          const blocked = again(() => successor.run(control.section, control.id, 'NEXT')).then(
            () => (entered = true),
          );
          await Promise.all(
            crashPoints.map(({ id, section }) => again(() => successor.run(section, id, 'NEXT'))),
          );
          // Without the limit it waits for the old owner. On PostgreSQL it has ended its session.
          expect([false, scene.kind === 'postgres']).toContain(entered);
          scene.thaw();
          await Promise.all([ended, blocked]);
          return scene.statuses();
        }),
      );
      const next = scenes.flatMap(({ crashPoints }) => crashPoints.map(({ name }) => [name, 'NEXT']));
      expect(Object.assign({}, ...statuses)).toEqual(Object.fromEntries(next));
    },
    LIMIT_MS,
  );

  it(
    'does not block it when its process is stopped either, with nothing configured',
    async () => {
      const sources = scenes.map((scene) => ({ type: scene.kind, url: scene.urlOver() }));
      for (const scene of scenes) await scene.insert('stopped');
      const old = startStopping<string[]>(join(__dirname, 'dead-owners-process.ts'), { sources });
      try {
        const successors = await Promise.all(
          scenes.map((scene) =>
            scene.party('direct', undefined, (dataSource) => typeormStore({ dataSource })),
          ),
        );
        await old.stopped();
        await Promise.all(successors.map((party) => again(() => party.run('save()', 'stopped', 'NEXT'))));
        expect(await old.finish()).toEqual(scenes.map(() => 'rejected'));
        for (const scene of scenes) expect(await scene.statusOf('stopped')).toBe('NEXT');
      } finally {
        old.kill();
      }
    },
    LIMIT_MS,
  );
});
