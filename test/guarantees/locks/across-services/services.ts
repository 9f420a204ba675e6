import type { AddressInfo, Server } from 'node:net';

import {
  Body,
  Controller,
  Global,
  Headers,
  Inject,
  Injectable,
  Module,
  Param,
  Post,
  type DynamicModule,
  type INestApplication,
  type Type,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import {
  AcceptFencingToken,
  currentLease,
  DistributedLockModule,
  fencingHeaders,
  LockContext,
  Locked,
  lockKey,
  type Lease,
  type LockStore,
} from 'nestjs-distributed-lock';
import {
  createLockTables,
  DistributedLockTypeOrmModule,
  FencedBy,
  LockTokenColumn,
  unfenced,
  withExpectedLockToken,
} from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, PrimaryColumn } from 'typeorm';

import type { TestDatabase } from '../../../support/databases.js';

const InvoiceKey = lockKey('invoice:<id>');

@Entity()
@FencedBy(InvoiceKey)
export class Invoice {
  @PrimaryColumn({ type: 'varchar', length: 100 })
  id!: string;

  @Column({ type: 'varchar', length: 100, default: 'READY' })
  status!: string;

  @LockTokenColumn()
  lockToken!: number;
}

/** Lets one call wait in the middle until the test has done something else. */
class Gate {
  #arrive: () => void = () => undefined;
  #open: () => void = () => undefined;
  #opened = Promise.resolve();

  /** Closes the gate, so that the next call waits there. Resolves once that call has arrived. */
  close(): Promise<void> {
    this.#opened = new Promise((resolve) => (this.#open = resolve));
    return new Promise((resolve) => (this.#arrive = resolve));
  }

  async pass(): Promise<void> {
    this.#arrive();
    await this.#opened;
  }

  open(): void {
    this.#open();
  }
}

export const ledgerGate = new Gate();

/**
 * The injection token of a DataSource on the same database, but without a guard. Control tests use it to show that a
 * stale write then succeeds.
 */
const UNGUARDED = Symbol('a DataSource without guards');

/** Service B. It takes no lock itself, and is called by the lock's owner, service A. */
@Controller('ledger/:id')
export class Ledger {
  constructor(
    @Inject(DataSource) private readonly database: DataSource,
    @Inject(UNGUARDED) private readonly unguarded: { readonly database: DataSource },
    private readonly lock: LockContext,
  ) {}

  @Post('settle')
  @AcceptFencingToken(InvoiceKey)
  async settle(@Param('id') id: string, @Body('by') by: string): Promise<object> {
    await this.database.getRepository(Invoice).update({ id }, { status: `settled by ${by}` });
    return { token: this.lock.token };
  }

  /** Waits between accepting the token and writing, so that a test can make the token stale in between. */
  @Post('settle-slowly')
  @AcceptFencingToken('invoice:<id>')
  async settleSlowly(@Param('id') id: string, @Body('by') by: string): Promise<void> {
    await ledgerGate.pass();
    await this.settleUnder(id, by);
  }

  /**
   * Uses `withExpectedLockToken()` instead of `@AcceptFencingToken`, so it rejects any token that its own fence does
   * not have.
   */
  @Post('settle-strictly')
  async settleStrictly(
    @Param('id') id: string,
    @Body('by') by: string,
    @Headers('fencing-token') token: string,
  ): Promise<void> {
    await withExpectedLockToken({ [InvoiceKey({ id })]: Number(token) }, () => this.settleUnder(id, by));
  }

  /** The control case: it writes without a token check or a guard, so a stale write succeeds. */
  @Post('settle-unchecked')
  async settleUnchecked(@Param('id') id: string, @Body('by') by: string): Promise<void> {
    await this.unguarded.database.getRepository(Invoice).update({ id }, { status: `settled by ${by}` });
  }

  private async settleUnder(id: string, by: string): Promise<void> {
    await this.database.getRepository(Invoice).update({ id }, { status: `settled by ${by}` });
  }
}

export interface ServiceResponse {
  readonly status: number;
  readonly body: Readonly<Record<string, unknown>>;
}

export async function post(
  url: string,
  headers: Record<string, string>,
  body: object,
): Promise<ServiceResponse> {
  const response = await fetch(url, {
    method: 'POST',
    headers: { 'content-type': 'application/json', ...headers },
    body: JSON.stringify(body),
  });
  const text = await response.text();
  return { status: response.status, body: (text === '' ? {} : JSON.parse(text)) as ServiceResponse['body'] };
}

/** Service A: it holds the lock while it calls service B. */
@Injectable()
export class Billing {
  readonly gate = new Gate();
  lease: Lease | undefined;

  @Locked(InvoiceKey, { ttlMs: 120_000, waitMs: 0 })
  async settle(id: string, by: string, ledger: string): Promise<ServiceResponse> {
    this.lease = currentLease();
    const headers = fencingHeaders();
    await this.gate.pass();
    return post(`${ledger}/${id}/settle`, headers, { by });
  }

  /** Like {@link settle}, but posts to the given `route` of service B. */
  @Locked(InvoiceKey, { ttlMs: 120_000, waitMs: 0 })
  async settleBy(route: string, id: string, by: string, ledger: string): Promise<ServiceResponse> {
    return post(`${ledger}/${id}/${route}`, fencingHeaders(InvoiceKey), { by });
  }
}

/** An application on a port of its own. */
export interface Service {
  readonly url: string;
  readonly app: INestApplication;
  stop(): Promise<void>;
}

export interface ServiceParts {
  readonly imports: readonly DynamicModule[];
  readonly controllers?: readonly Type[];
  readonly providers?: readonly Type[];
}

export async function startService({
  imports,
  controllers = [],
  providers = [],
}: ServiceParts): Promise<Service> {
  @Module({ imports: [...imports], controllers: [...controllers], providers: [...providers] })
  class AppModule {}
  // Connections that are kept alive would keep close() waiting for five seconds.
  const app = await NestFactory.create(AppModule, { logger: false, forceCloseConnections: true });
  await app.listen(0, '127.0.0.1');
  const { port } = (app.getHttpServer() as Server).address() as AddressInfo;
  return { url: `http://127.0.0.1:${port}`, app, stop: () => app.close() };
}

/**
 * The lock module, with no grace period at shutdown. A stale owner in a test never releases its lock, so closing must
 * not wait for it.
 */
export function locksOf(store: LockStore): DynamicModule {
  return DistributedLockModule.forRoot({ store: () => store, shutdownGraceMs: 0 });
}

/** Modules that provide two DataSources: a guarded one, and one without a guard under the token `UNGUARDED`. */
export async function guarded(database: TestDatabase): Promise<DynamicModule[]> {
  const dataSource = await database.connect({ entities: [Invoice] });
  const plain = await database.connect({ entities: [Invoice] });
  @Global()
  @Module({})
  class Databases {
    constructor(@Inject(DataSource) private readonly guarded: DataSource) {}

    async onApplicationShutdown(): Promise<void> {
      await this.guarded.destroy();
      await plain.destroy();
    }
  }
  const databases = {
    module: Databases,
    providers: [
      { provide: DataSource, useFactory: () => dataSource },
      { provide: UNGUARDED, useValue: { database: plain } },
    ],
    exports: [DataSource, UNGUARDED],
  };
  return [databases, DistributedLockTypeOrmModule.forRoot()];
}

export async function createTables(database: TestDatabase): Promise<DataSource> {
  const dataSource = await database.connect({ entities: [Invoice], synchronize: true });
  await createLockTables(dataSource);
  return dataSource;
}

/** Reads the invoice's status and fencing token from the database. */
export async function rowOf(dataSource: DataSource, id: string): Promise<{ status: string; token: number }> {
  const select = { id: true, status: true, lockToken: true };
  const { status, lockToken } = await dataSource
    .getRepository(Invoice)
    .findOneOrFail({ where: { id }, select });
  return { status, token: lockToken };
}

/** Reads the fence row of a key. It converts the values, because drivers return text and numbers in different types. */
export async function fenceOf(
  dataSource: DataSource,
  key: string,
): Promise<{ token: number; owner: string } | null> {
  const rows =
    await dataSource.query<Record<'key' | 'token' | 'owner_id', unknown>[]>('SELECT * FROM lock_fence');
  const row = rows.find((candidate) => String(candidate.key) === key);
  return row ? { token: Number(row.token), owner: String(row.owner_id) } : null;
}

export async function putInvoice(dataSource: DataSource, id: string): Promise<void> {
  await unfenced('before anybody locks', () => dataSource.getRepository(Invoice).insert({ id }));
}
