// Opens a client for the URL of a store, and explains the mistakes in such a URL.

import type { ConnectionOptions } from 'node:tls';

import { secretsOfMongoUrl } from '../../addresses/index.js';
import {
  connectionFailure,
  LockConfigInvalidError,
  rootCauseMessage,
  StoreUnavailableError,
  systemClock,
  warnOnce,
  withinTime,
} from '../../core/index.js';
import type { DriverClient } from './driver.js';
import { MONGO_CODES, mongoCodeOf } from './errors.js';
import { loadMongoClient } from './load-driver.js';

const TIMEOUT_MS = 5_000;
const READ_PREFERENCE = /(?<=[?&])(?:readPreference(?:Tags)?|maxStalenessSeconds)=[^&]*&?/gi;
const NAMES_DATABASE = /^[^/]+\/\/[^/?]+\/[^?]|[?&]dbName=/i;

/** @param server its name in messages */
export async function openClient(
  server: string,
  url: string,
  tls: ConnectionOptions | undefined,
): Promise<DriverClient> {
  const MongoClient = await loadMongoClient();
  const secrets = secretsOfMongoUrl(url);
  const timeouts = { connectTimeoutMS: TIMEOUT_MS, serverSelectionTimeoutMS: TIMEOUT_MS };
  let client: DriverClient | undefined;
  try {
    client = new MongoClient(withoutReadPreference(url), { ...timeouts, ...(tls && { tls: true, ...tls }) });
    await client.connect();
  } catch (error) {
    if (!client)
      throw new LockConfigInvalidError(`The URL of MongoDB is invalid: ${rootCauseMessage(error, secrets)}.`);
    await closeClient(client);
    const failure = connectionFailure(server, error, secrets);
    const source = client.options?.credentials?.source ?? 'admin';
    if (mongoCodeOf(error) !== MONGO_CODES.authenticationFailed || source === 'admin') throw failure;
    throw new StoreUnavailableError(
      `${failure.message} The user was looked up in the database "${source}". If it was created in "admin", set authSource=admin in the URL.`,
      { cause: failure.cause },
    );
  }
  if (!NAMES_DATABASE.test(url)) warnOnce('MONGODB_DATABASE_UNNAMED', { server });
  return client;
}

/** The driver first tells the server to end its sessions. If that fails, they expire. */
export function closeClient(client: DriverClient): Promise<void> {
  return withinTime(systemClock, TIMEOUT_MS, () => client.close()).catch(() => undefined);
}

/** `connect()` waits for a member that matches the read preference, although each command goes to the primary. */
function withoutReadPreference(url: string): string {
  return url.replace(/\?.*/, (query) => query.replace(READ_PREFERENCE, ''));
}
