// Creates and opens the lock stores and the idempotency store that the module's options name. The `LockService` factory
// in module.ts calls it at boot.

import { recordsOf, urlFlag, urlOf, type StoresAt, type StoreUrl } from '../addresses/index.js';
import {
  globalSlot,
  hasCode,
  rejectMistakes,
  ownStore,
  readOptions,
  type CommandFlags,
  type LockStore,
  type OptionRules,
} from '../core/index.js';
import { LockService } from '../locks/index.js';
import { storesAt } from '../store-loader/index.js';
import { MEMORY_FACTORIES, memoryUrlMistakes, warnOfMemoryStores } from '../checks/index.js';
import { idempotencyOf, openIdempotency, type IdempotencyModuleOptions } from '../nest/index.js';
import {
  invalidOption,
  lockServiceOptionsIn,
  MODULE_RULES,
  type ModuleOptions,
  type StoreSource,
} from './module-options.js';

/** While `audit` creates an application, it collects here why a store cannot be opened, so that it can check the rest too. */
export const storeMistakes = globalSlot<string[]>('storeMistakes');

const STORE_MISSING =
  "No store is set. Write where to keep the locks, e.g. store: 'postgres://localhost/shop'. If one process runs everything, " +
  `write store: 'memory:', or in production ${MEMORY_FACTORIES}. ` +
  'If the address is in .env, read it in forRootAsync(), after ConfigModule has loaded it.';
const NAMESPACE_UNDEFINED =
  'The option namespace is undefined, so this process would share no locks or records with those that have a namespace. ' +
  'Set its variable. If that is in .env, read it in forRootAsync(), after ConfigModule has loaded it. If this ' +
  'application has never had a namespace, omit the option, because a new namespace finds no earlier record.';

/**
 * Creates the `LockService`, and opens its stores.
 *
 * @param needsRecords whether the application has idempotent methods or routes
 */
export async function openLocks(options: ModuleOptions, needsRecords: () => boolean): Promise<LockService> {
  const { idempotency } = options;
  const source = configuredSource(options.store);
  const recordSource = configuredSource(idempotency?.store);
  rejectMistakes([
    ...(source === undefined ? [STORE_MISSING] : []),
    ...('namespace' in options && options.namespace == null ? [NAMESPACE_UNDEFINED] : []),
    ...memoryUrlMistakes({ store: writtenUrl(source), 'idempotency.store': writtenUrl(recordSource) }),
  ]);
  const main = await storesFrom('default', source as StoreSource);
  const stores = { default: main.locks };
  for (const [name, other] of Object.entries(options.stores ?? {}))
    Object.assign(stores, { [name]: (await storesFrom(name, other)).locks });
  const ownRecords = typeof recordSource === 'function' ? recordSource() : recordSource;
  const sources = { ...options.stores, default: source as StoreSource };
  const locks = new LockService({
    ...lockServiceOptionsIn(options),
    stores,
    flags: flagsOf(sources, stores, ownRecords),
  });
  try {
    const usesMain = main.records && recordsFollowLocks(options, needsRecords);
    const records = (await recordsFrom(ownRecords)) ?? (usesMain ? main.records : undefined);
    const { bootWait } = locks.runtime;
    const bootWaitMs = options.bootWaitMs ?? MODULE_RULES.bootWaitMs.default;
    bootWait.allow(bootWaitMs);
    const patiently = (open: () => Promise<void>): Promise<void> =>
      bootWait.retrying(open).catch((error: unknown) => {
        if (!storeMistakes.value || !hasCode(error, 'LOCK_CONFIG_INVALID')) throw error;
        storeMistakes.value.push((error as Error).message);
      });
    await patiently(() => locks.open());
    const isWanted = records !== undefined || idempotency !== undefined;
    await openIdempotency(
      locks,
      {
        ...options,
        idempotency: isWanted ? { ...idempotency, store: records } : undefined,
      },
      patiently,
    );
    bootWait.allow(bootWaitMs); // The fenced databases open later, perhaps after long migrations.
    warnOfMemoryStores({
      store: locks.runtime.storeNamed().kind,
      ...Object.fromEntries(
        Object.keys(options.stores ?? {}).map((name) => [
          `stores.${name}`,
          locks.runtime.storeNamed(name).kind,
        ]),
      ),
      'idempotency.store': ownRecords && idempotencyOf(locks)?.service.storeKind,
    });
    return locks;
  } catch (error) {
    await locks.close(0);
    throw error;
  }
}

/**
 * Whether the server of the locks is the default for records. A factory's server is that only where records are needed,
 * because the client of an application that only locks may lack their permissions. It does not replace
 * `idempotency: { store: undefined }` either: an unset variable would silently move the records.
 */
function recordsFollowLocks({ store, idempotency }: ModuleOptions, needsRecords: () => boolean): boolean {
  if (isUrl(store)) return true;
  return idempotency ? !('store' in idempotency) : needsRecords();
}

/** For each lock store, the command-line flags that point the CLI at that store and at the idempotency store. */
function flagsOf(
  sources: Readonly<Record<string, StoreSource>>,
  stores: Readonly<Record<string, LockStore>>,
  records: RecordSource,
): Record<string, CommandFlags> {
  const placeOf = (source: unknown, store = source): StoreUrl =>
    isUrl(source) ? readUrl(source) : { url: urlOf(Object(store) as object) };
  const ofRecords = placeOf(records);
  const entries = Object.entries(sources).map(([name, source]): [string, CommandFlags] => {
    const { url, keyPrefix, tokenOffset } = placeOf(source, stores[name]);
    const ofLocks = {
      store: url && urlFlag(url),
      'key-prefix': keyPrefix,
      'token-offset': tokenOffset?.toString(),
    };
    const isSamePlace = url !== undefined && url === ofRecords.url && keyPrefix === ofRecords.keyPrefix;
    if (isSamePlace || !records) return [name, ofLocks];
    // The records are in a different store, so add `--idempotency-store`. Without it, the CLI would look for records in
    // the lock store, and wrongly report that no call is unfinished.
    const store = ofRecords.url ? urlFlag(ofRecords.url) : { variable: 'IDEMPOTENCY_STORE' };
    return [name, { ...ofLocks, 'idempotency-store': store, 'idempotency-key-prefix': ofRecords.keyPrefix }];
  });
  return Object.fromEntries(entries);
}

async function storesFrom(name: string, source: StoreSource): Promise<StoresAt> {
  if (isUrl(source)) return storesAtUrl(source);
  const store: unknown = typeof source === 'function' ? source() : source;
  if (typeof store === 'object' && store !== null && 'tryAcquire' in store)
    return { locks: ownStore(store as LockStore), records: recordsOf(store) };
  throw invalidOption(
    `store "${name}" is no lock store. Write an address such as 'redis://localhost:6379', or redisStore({ url })`,
  );
}

type RecordSource = IdempotencyModuleOptions['store'];

async function recordsFrom(source: RecordSource): Promise<RecordSource> {
  if (!isUrl(source)) return source;
  const { locks, records } = await storesAtUrl(source);
  await locks.close();
  if (records) return records;
  throw invalidOption(
    `idempotency.store is ${locks.kind}, which cannot store responses. Use Redis or a SQL database, or MongoDB`,
  );
}

/**
 * The rules for a store given as `{ url, ...options }`. They check only types: the store that the URL selects applies
 * defaults and checks ranges.
 */
const URL_RULES: OptionRules<StoreUrl> = {
  url: 'url',
  tls: 'any',
  keyPrefix: 'any',
  allowEviction: 'flag',
  requirePersistence: 'flag',
  minReplicas: 'number',
  tokenOffset: 'number',
  poolSize: 'number',
  createTables: 'flag',
};

function readUrl(source: string | StoreUrl): StoreUrl {
  return readOptions('store', typeof source === 'string' ? { url: source } : source, URL_RULES);
}

function writtenUrl(source: unknown): string | undefined {
  return isUrl(source) ? readUrl(source).url : undefined;
}

function storesAtUrl(source: string | StoreUrl): Promise<StoresAt> {
  const { url = '', ...options } = readUrl(source);
  return storesAt(url, {
    ...options,
    createTables: options.createTables ?? process.env['NODE_ENV'] !== 'production',
  });
}

/** Returns the store option, or undefined for `{ url: undefined }`, which an unset environment variable produces. */
function configuredSource<Source>(source: Source): Source | undefined {
  return isUrl(source) && readUrl(source).url === undefined ? undefined : source;
}

/** Whether a store option is a URL or `{ url }`. A custom store that has a `url` property is not. */
function isUrl(source: unknown): source is string | StoreUrl {
  if (typeof source !== 'object' || source === null) return typeof source === 'string';
  return 'url' in source && !('tryAcquire' in source || 'claim' in source);
}
