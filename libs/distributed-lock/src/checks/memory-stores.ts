// Finds stores in memory where other processes probably run the same application. open-stores.ts calls it at boot.

import cluster from 'node:cluster';

import { parseStoreAddress } from '../addresses/index.js';
import { nodeEnv, warn } from '../core/index.js';

/** The options of an application that runs in one process only. */
export const MEMORY_FACTORIES = 'store: memoryStore(), idempotency: { store: memoryIdempotencyStore() }';

/** Hosts set these variables, and restart or multiply their processes at will. */
const HOST_VARIABLES = [
  'KUBERNETES_SERVICE_HOST',
  'ECS_CONTAINER_METADATA_URI_V4',
  'AWS_LAMBDA_FUNCTION_NAME',
  'K_SERVICE',
  'WEBSITE_INSTANCE_ID',
  'DYNO',
  'FLY_MACHINE_ID',
];
/** CI often runs on such a host, and `node --test` sets no `NODE_ENV`. */
const TEST_VARIABLES = ['CI', 'NODE_TEST_CONTEXT'];

function signOfOtherProcesses(): string | undefined {
  if (cluster.isWorker) return 'This process is a cluster worker';
  const environment = nodeEnv();
  if (environment) return /^prod/i.test(environment) ? `NODE_ENV is "${environment}"` : undefined;
  const isSet = (name: string): boolean => Boolean(process.env[name]);
  const variable = TEST_VARIABLES.some(isSet) ? undefined : HOST_VARIABLES.find(isSet);
  return variable && `NODE_ENV is unset, ${variable} is set`;
}

/**
 * The URL `memory:` usually comes from a variable that was copied from development.
 *
 * @param urls the URL of each store, by the option that sets it
 */
export function memoryUrlMistakes(urls: Readonly<Record<string, string | undefined>>): readonly string[] {
  const evidence = signOfOtherProcesses();
  if (!evidence) return [];
  const [option] =
    Object.entries(urls).find(([, url]) => url && parseStoreAddress(url).kind === 'memory') ?? [];
  if (!option) return [];
  return [
    `${evidence}, and ${option} is 'memory:'. No other process sees its locks and records, so each replica runs the same ` +
      "work, and a retry runs again after a restart. Use a store that all processes share, such as 'postgres://localhost/shop', " +
      `or 'sqlite:locks.db' on a single machine. In development, set NODE_ENV=development. ` +
      `To accept the risk, write ${MEMORY_FACTORIES}.`,
  ];
}

/**
 * A named store or a factory may be in memory on purpose, so it only gets a warning.
 *
 * @param kinds the kind of each store, by the option that sets it
 */
export function warnOfMemoryStores(kinds: Readonly<Record<string, string | undefined>>): void {
  const options = Object.keys(kinds).filter((option) => kinds[option] === 'memory');
  const evidence = signOfOtherProcesses();
  if (options.length > 0 && evidence) warn('STORE_IN_MEMORY', { options: options.join(', '), evidence });
}
