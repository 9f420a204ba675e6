// Sends the commands of the MongoDB stores and of the fence. They are raw commands, which inherit neither write concern,
// read preference nor BSON options from the application's client, and which the driver never repeats.

import type { ConnectionOptions } from 'node:tls';

import { mongoUrlOf, secretsOfMongoUrl, withoutPassword } from '../../addresses/index.js';
import {
  connectionFailure,
  isLockError,
  LockConfigInvalidError,
  Opening,
  rootCauseMessage,
  runOutside,
} from '../../core/index.js';
import {
  type DriverClient,
  type DriverDb,
  type Fields,
  isMongoose,
  MONGO_CODES,
  mongoCodeOf,
  type MongoConnection,
} from './driver.js';
import { loadMongoClient } from './load-driver.js';

export const MAJORITY = { w: 'majority', j: true } as const;
export const BOOT_TIMEOUT_MS = 10_000;
/** Each command takes a connection of the pool, which has 100 by default. The limit leaves some for renewals. */
export const COMMANDS_AT_ONCE = 32;
const CONNECT_TIMEOUT_MS = 5_000;
/** A document is deleted this long after it has expired. Tokens rise unless the server's clock falls back by more. */
const KEEP_EXPIRED_SECONDS = 3_600;
const READ_PREFERENCE = /(?<=[?&])(?:readPreference(?:Tags)?|maxStalenessSeconds)=[^&]*&?/gi;

export interface Hello {
  readonly setName?: string;
  readonly msg?: string;
  readonly arbiters?: readonly string[];
  readonly localTime: Date;
}

interface Reply {
  readonly writeErrors?: readonly { readonly errmsg: string; readonly code: number }[];
  readonly writeConcernError?: { readonly errmsg: string; readonly code: number };
}

export class MongoServer {
  /** For messages. It has no password. */
  readonly name: string;
  readonly #source: string | MongoConnection;
  readonly #ownClient = new Opening(() => runOutside(() => this.#connect(this.#source as string)));
  #ownDb: DriverDb | undefined;
  #isReplicated: boolean | undefined;
  #isClosed = false;

  /** @throws {LockConfigInvalidError} `source` is neither a URL of MongoDB nor a connection */
  constructor(
    source: string | MongoConnection | undefined,
    private readonly tls?: ConnectionOptions,
  ) {
    this.#source = typeof source === 'string' ? mongoUrlOf(source) : requireConnection(source);
    this.name = typeof source === 'string' ? `MongoDB at ${withoutPassword(source)}` : 'MongoDB';
  }

  async db(): Promise<DriverDb> {
    const source = this.#source;
    if (this.#isClosed) throw new Error(`The connection to ${this.name} is closed.`);
    if (typeof source === 'string') return (this.#ownDb ??= (await this.#ownClient.get()).db());
    if (!isMongoose(source))
      return 'databaseName' in source ? (source as DriverDb) : (source as DriverClient).db();
    if (!source.db) await source.asPromise();
    if (source.db) return source.db;
    throw new LockConfigInvalidError(
      'The Mongoose connection is not open. Call connect() or openUri() first.',
    );
  }

  /** @param options `session` for a command in a transaction, and `admin` for one of that database */
  async send<Result>(command: Fields, timeoutMs: number, { admin, session }: Fields = {}): Promise<Result> {
    const endsAtMs = performance.now() + timeoutMs;
    const db = await this.db();
    const timeoutMS = Math.ceil(endsAtMs - performance.now());
    if (timeoutMS <= 0) throw new Error(`A command for ${this.name} timed out before it was sent.`);
    const options = { timeoutMS, session, readPreference: 'primary' };
    const reply = (await (admin ? db.client.db('admin') : db).command(command, options)) as Reply;
    const failure = reply.writeErrors?.[0] ?? reply.writeConcernError;
    if (failure) throw Object.assign(new Error(failure.errmsg), { code: failure.code });
    return reply as Result;
  }

  /** Resolves with the number of matched documents, once a majority has the change. */
  async write(command: Fields, timeoutMs: number): Promise<number> {
    return (await this.send<{ n: number }>({ ...command, writeConcern: MAJORITY }, timeoutMs)).n;
  }

  /** True if a document matched. */
  async update(collection: string, q: Fields, u: readonly Fields[], timeoutMs: number): Promise<boolean> {
    return (await this.write({ update: collection, updates: [{ q, u }] }, timeoutMs)) > 0;
  }

  /** @param change the fields of `findAndModify` */
  async modify<Found>(collection: string, change: Fields, timeoutMs: number): Promise<Found> {
    const command = { findAndModify: collection, ...change, writeConcern: MAJORITY };
    return (await this.send<{ value: Found }>(command, timeoutMs)).value;
  }

  /** A linearizable read, so that a deposed primary cannot respond with an old document. */
  async findOne<Found>(
    collection: string,
    filter: Fields,
    projection: Fields,
    timeoutMs: number,
  ): Promise<Found | null> {
    const readConcern = { level: (await this.isReplicated(timeoutMs)) ? 'linearizable' : 'local' };
    const command = { find: collection, filter, projection, limit: 1, singleBatch: true, readConcern };
    const { cursor } = await this.send<{ cursor: { firstBatch: Found[] } }>(command, timeoutMs);
    return cursor.firstBatch[0] ?? null;
  }

  /** Reads from the primary, for lists on which no safety depends. @param query the fields of `find` */
  async find<Found>(collection: string, query: Fields, timeoutMs: number): Promise<Found[]> {
    const options = { timeoutMS: Math.ceil(timeoutMs), readPreference: 'primary' };
    return (await (
      await this.db()
    )
      .runCursorCommand({ find: collection, ...query }, options)
      .toArray()) as Found[];
  }

  async clear(collection: string): Promise<void> {
    await this.write({ delete: collection, deletes: [{ q: {}, limit: 0 }] }, BOOT_TIMEOUT_MS);
  }

  hello(timeoutMs: number): Promise<Hello> {
    return this.send({ hello: 1 }, timeoutMs);
  }

  /** False for a standalone server. */
  async isReplicated(timeoutMs: number): Promise<boolean> {
    if (this.#isReplicated !== undefined) return this.#isReplicated;
    const { setName, msg } = await this.hello(timeoutMs);
    return (this.#isReplicated = setName !== undefined || msg === 'isdbgrid');
  }

  /** Creates a collection whose documents the server deletes after their `expiresAt`, unless it exists. */
  async create(collection: string, ...otherIndexes: Fields[]): Promise<void> {
    const expiry = { name: 'expiry', key: { expiresAt: 1 }, expireAfterSeconds: KEEP_EXPIRED_SECONDS };
    await this.write({ createIndexes: collection, indexes: [expiry, ...otherIndexes] }, BOOT_TIMEOUT_MS);
  }

  /** Runs a boot check, and turns its failure into an error with advice and without secrets. */
  async checking<T>(check: () => Promise<T>): Promise<T> {
    try {
      const db = await this.db();
      // An older driver ignores timeouts, and may send a command in the async context of another call.
      if (!('timeoutMS' in db))
        throw new LockConfigInvalidError(
          'The MongoDB driver is too old. Install mongodb 6.11 or Mongoose 8.9, or later.',
        );
      await db.client.connect(); // After a failed first attempt, the driver does not connect by itself again.
      return await check();
    } catch (error) {
      if (isLockError(error)) throw error;
      if (mongoCodeOf(error) !== MONGO_CODES.unauthorized)
        throw connectionFailure(this.name, error, this.#secrets);
      const { databaseName } = await this.db();
      throw new LockConfigInvalidError(
        `${this.name} denied a permission. Log in as a user with the role readWrite on the database "${databaseName}".`,
      );
    }
  }

  /** Closes only a client that was opened for a URL. */
  async close(): Promise<void> {
    this.#isClosed = true;
    await (await this.#ownClient.take())?.close();
  }

  get #secrets(): readonly string[] {
    return typeof this.#source === 'string' ? secretsOfMongoUrl(this.#source) : [];
  }

  async #connect(url: string): Promise<DriverClient> {
    const MongoClient = await loadMongoClient();
    const timeouts = { connectTimeoutMS: CONNECT_TIMEOUT_MS, serverSelectionTimeoutMS: CONNECT_TIMEOUT_MS };
    let client: DriverClient | undefined;
    try {
      client = new MongoClient(withoutReadPreference(url), {
        ...timeouts,
        ...(this.tls && { tls: true, ...this.tls }),
      });
      await client.connect();
      return client;
    } catch (error) {
      if (!client)
        throw new LockConfigInvalidError(
          `The URL of MongoDB is invalid: ${rootCauseMessage(error, this.#secrets)}.`,
        );
      await client.close();
      throw connectionFailure(this.name, error, this.#secrets);
    }
  }
}

/** `connect()` waits for a member that matches the read preference, although each command goes to the primary. */
function withoutReadPreference(url: string): string {
  return url.replace(/\?.*/, (query) => query.replace(READ_PREFERENCE, ''));
}

function requireConnection(source: MongoConnection | undefined): MongoConnection {
  const { db, command } = Object(source) as Fields;
  if (source && (isMongoose(source) || typeof db === 'function' || typeof command === 'function'))
    return source;
  throw new LockConfigInvalidError(
    'The option database is no connection to MongoDB. Pass a Mongoose connection, such as that of @InjectConnection(), a MongoClient or a Db.',
  );
}
