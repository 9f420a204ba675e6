import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { inspect } from 'node:util';

import { eventually } from '../support/eventually.js';
import { CALLS, deploy, type Deployment, type Store } from './deployment.js';
import { recordedSince, Replica, type Release } from './releases.js';

export type Fixture = Awaited<ReturnType<typeof record>>;
export const TICK_YEAR = 2090;
const FIFTY_YEARS_MS = 50 * 365 * 86_400_000;

export const printed = (value: unknown) =>
  inspect(value, { depth: null, breakLength: Infinity, sorted: true });

/** What a release has left in a store. With RECORD_FIXTURES=1, a missing file is recorded by running that release. */
export async function fixtureOf(release: Release, store: Store): Promise<Fixture> {
  const file = join(import.meta.dirname, release, `${store}.json`);
  if (process.env['RECORD_FIXTURES'] && !existsSync(file))
    writeFileSync(file, withDistantExpiry(JSON.stringify(await record(release, store))));
  return JSON.parse(readFileSync(file, 'utf8'));
}

export const stopsCalls = (release: Release) => recordedSince('2.0').includes(release);

export async function restore({ schema, tables, keys }: Fixture, { sql, redis, migrate }: Deployment) {
  const isTrigger = (statement: string) => /trigger/i.test(statement);
  await migrate(schema.filter((statement) => !isTrigger(statement)));
  for (const [table, rows] of Object.entries(tables))
    for (const row of rows)
      await sql.createQueryBuilder().insert().into(table, Object.keys(row)).values(row).execute();
  await migrate(schema.filter(isTrigger));
  for (const [key, { value, expires }] of Object.entries(keys)) {
    await (typeof value === 'string' ? redis?.set(key, value) : redis?.hset(key, value));
    if (expires) await redis?.expire(key, 3_600);
  }
}

async function record(release: Release, store: Store) {
  const deployment = await deploy(store);
  const replica = new Replica(release);
  try {
    const schema = await replica.do('schema', deployment.dialect);
    await deployment.migrate(schema);
    await replica.do('open', deployment.places);
    await replica.do('tick', TICK_YEAR);
    if (store === 'redis') await replica.do('hold', 'permit', { permits: 2 });
    const responses: Record<string, string> = {};
    for (const [name, call] of Object.entries(CALLS))
      responses[name] = printed(await call(replica, '1', 500));
    const providerKey = await replica.do('fail', 'failed');
    if (stopsCalls(release)) await stopCall(release, replica, deployment);
    await replica.do('begin', 'running');
    const token = await replica.do('hold', 'released', { writer: release });
    await replica.do('resume', 'released');
    await replica.do('hold', 'held');
    return {
      responses,
      providerKey,
      token,
      schema,
      tables: await tablesOf(deployment, schema),
      keys: await keysOf(deployment),
    };
  } finally {
    await replica.kill();
    await deployment.stop();
  }
}

/** Kills a second replica during a call. The retry that `survivor` rejects leaves the note of a stopped call. */
async function stopCall(release: Release, survivor: Replica, { places }: Deployment) {
  const victim = new Replica(release);
  await victim.do('open', places);
  await victim.do('begin', 'stopped', 1_000);
  await victim.kill();
  await eventually(() => expect(survivor.do('runOnce', 'stopped')).rejects.toThrow('OUTCOME_UNKNOWN'));
}

async function tablesOf({ sql }: Deployment, schema: string[]) {
  const tables: Record<string, object[]> = {};
  const plain = (row: object) =>
    Object.fromEntries(
      Object.entries(row).map(([name, value]) => [
        name,
        Buffer.isBuffer(value) || value === -Infinity ? String(value) : value,
      ]),
    );
  for (const [, table = ''] of schema.join().matchAll(/CREATE TABLE (?:IF NOT EXISTS )?\W?(\w+)/g))
    tables[table] = (await sql.query(`SELECT * FROM ${table}`)).map(plain);
  return tables;
}

async function keysOf({ redis }: Deployment) {
  const keys: Record<string, { value: string | Record<string, string>; expires: boolean }> = {};
  if (!redis) return keys;
  for (const key of (await redis.keys('*')).sort()) {
    const value =
      (await redis.type(key)) === 'hash' ? await redis.hgetall(key) : String(await redis.get(key));
    keys[key] = { value, expires: (await redis.ttl(key)) > 0 };
  }
  return keys;
}

/** The only change to the recorded data: what would expire within a year expires fifty years later. */
function withDistantExpiry(json: string) {
  const shiftMs = (ms: number) =>
    ms > Date.now() && ms < Date.now() + FIFTY_YEARS_MS / 50 ? FIFTY_YEARS_MS : 0;
  return json
    .replace(/\b(\d{13})(\d{3})?\b/g, (_, ms, micros = '') => `${Number(ms) + shiftMs(Number(ms))}${micros}`)
    .replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (time) =>
      new Date(Date.parse(time) + shiftMs(Date.parse(time))).toISOString(),
    );
}
