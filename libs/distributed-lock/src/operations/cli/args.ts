// Parses and validates the command line. `run()` calls it before it dispatches a command.

import { parseArgs } from 'node:util';

import { fromPrintable, keyInLogLine } from '../../core/index.js';
import type { WriteTriggerOptions } from '../../sql/write-trigger/index.js';

/** The command line is invalid. The message says how to correct it. */
export class UsageError extends Error {}

export interface CliArgs {
  readonly command: string;
  /** The key, key prefix, file or dialect. */
  readonly key: string | undefined;
  readonly store: string | undefined;
  readonly namespace: string | undefined;
  readonly tenant: string | undefined;
  readonly keyPrefix?: string;
  readonly tokenOffset?: number;
  /** The URL of the database that rejects stale writes. */
  readonly fence: string | undefined;
  readonly token: number | undefined;
  readonly reason: string | undefined;
  /** The parts of a call's identity beside its key and tenant. */
  readonly operation?: string;
  readonly caller?: string;
  readonly idempotencyStore?: string;
  readonly idempotencyKeyPrefix?: string;
  /** The file that exports the encryption. */
  readonly encryption?: string;
  /** For `calls`: the cursor of a page. */
  readonly after?: string;
  readonly scan?: boolean;
  /** For `forget`, `repeat` and `mark-handled`: all stopped calls that match, or all missed ticks. */
  readonly all?: boolean;
  /** For the change of a call. */
  readonly revision?: string;
  readonly step?: string;
  readonly result?: string;
  readonly noEffect?: boolean;
  readonly refused?: boolean;
  readonly confirm?: boolean;
  /** For the commands of ticks: the compiled root module, and a tick's planned time. */
  readonly app?: string;
  readonly at?: string;
  readonly minReplicas: number;
  /** For `doctor`: how many replicas of the application run at most, and the pool sizes of each. */
  readonly replicas?: number;
  readonly poolSize?: number;
  readonly appPoolSize?: number;
  /** For `schema`: the PostgreSQL schema, and whether to drop the tables. */
  readonly schema: string | undefined;
  readonly down: boolean;
  /** For `schema`: the write trigger to print in place of the tables. */
  readonly trigger?: WriteTriggerOptions & { readonly table: string };
  readonly json: boolean;
  readonly help: boolean;
}

const text = { type: 'string' } as const;
const OPTIONS = {
  store: text,
  namespace: text,
  tenant: text,
  'key-prefix': text,
  'token-offset': text,
  fence: text,
  token: text,
  reason: text,
  operation: text,
  caller: text,
  'idempotency-store': text,
  'idempotency-key-prefix': text,
  encryption: text,
  after: text,
  scan: { type: 'boolean' },
  all: { type: 'boolean' },
  revision: text,
  step: text,
  result: text,
  'no-effect': { type: 'boolean' },
  refused: { type: 'boolean' },
  confirm: { type: 'boolean' },
  app: text,
  at: text,
  'min-replicas': text,
  replicas: text,
  'pool-size': text,
  'app-pool-size': text,
  schema: text,
  trigger: text,
  key: text,
  columns: { type: 'string', multiple: true },
  inserts: { type: 'boolean' },
  'no-inserts': { type: 'boolean' },
  observe: { type: 'boolean' },
  down: { type: 'boolean' },
  json: { type: 'boolean' },
  help: { type: 'boolean', short: 'h' },
} as const;
export type FlagName = keyof typeof OPTIONS;

/** @throws {UsageError} an option is unknown, or its value is invalid */
export function parseCliArgs(argv: readonly string[]): CliArgs {
  const { values, positionals } = parseOptions(argv);
  const [command = '', key, ...others] = positionals;
  if (others.length > 0) {
    // They are not echoed: one may be a misplaced URL.
    throw new UsageError(
      'Too many arguments. Put the key or log line in single quotes, and a URL after --store.',
    );
  }
  for (const name of ['store', 'idempotency-store', 'fence'] as const) {
    if (/(?<=[:/=])\*\*\*(?=@|&|$)/.test(values[name] ?? ''))
      throw new UsageError(`The password in --${name} is masked. Put it in place of ***.`);
  }
  if (values['idempotency-store'] === '')
    throw new UsageError(
      '--idempotency-store is empty. Write the URL of the server that has the idempotency records.',
    );
  if (values.all && !values.help && !['forget', 'repeat', 'mark-handled'].includes(command))
    throw new UsageError('Nothing was changed: --all applies only to forget, repeat and mark-handled.');
  const { store = process.env['LOCK_STORE'], namespace, tenant, fence, reason, json, help } = values;
  return {
    command,
    // The text of `forget --all` may be a part of an error, with quotes of its own.
    key: key && fromPrintable(values.all && command === 'forget' ? key : (keyInLogLine(key) ?? key)),
    store,
    namespace,
    tenant,
    fence,
    reason,
    operation: values.operation,
    caller: values.caller && fromPrintable(values.caller),
    idempotencyStore: values['idempotency-store'],
    idempotencyKeyPrefix: values['idempotency-key-prefix'],
    encryption: values.encryption,
    after: values.after,
    scan: values.scan,
    all: values.all,
    revision: values.revision,
    step: values.step && fromPrintable(values.step),
    result: values.result,
    noEffect: values['no-effect'],
    refused: values.refused,
    confirm: values.confirm,
    app: values.app,
    at: values.at ?? / planned for (\S+Z)/.exec(key ?? '')?.[1],
    keyPrefix: values['key-prefix'],
    tokenOffset: wholeNumber('token-offset', values['token-offset']),
    token: wholeNumber('token', values.token),
    minReplicas: wholeNumber('min-replicas', values['min-replicas']) ?? 0,
    replicas: wholeNumber('replicas', values.replicas),
    poolSize: wholeNumber('pool-size', values['pool-size']),
    appPoolSize: wholeNumber('app-pool-size', values['app-pool-size']),
    schema: values.schema,
    trigger: triggerOf(command, values),
    down: values.down ?? false,
    json: json ?? false,
    help: help ?? false,
  };
}

function parseOptions(argv: readonly string[]) {
  // The id of a call may begin with a dash. No option is that long.
  const args = argv.map((word, i) =>
    argv[i - 1]?.startsWith('--') ? word : word.replace(/^-(?=[\w-]{42}$)/, '\\u002d'),
  );
  try {
    return parseArgs({ args, options: OPTIONS, allowPositionals: true });
  } catch (error) {
    const problem = (error as Error).message.split('. ', 1).join();
    const hint = /^Unknown option '-[^-]/.test(problem)
      ? ' Put a key that begins with a dash last, after --.'
      : '';
    throw new UsageError(`${problem}.${hint} See --help.`);
  }
}

function triggerOf(command: string, values: ReturnType<typeof parseOptions>['values']): CliArgs['trigger'] {
  const { trigger: table, key, observe } = values;
  if (values.inserts && values['no-inserts'])
    throw new UsageError('Write --inserts or --no-inserts, not both.');
  const inserts = values['no-inserts'] ? false : values.inserts;
  const columns = values.columns?.flatMap((list) => list.split(',')).map((name) => name.trim());
  if (command === 'schema' && table !== undefined) return { table, key, columns, inserts, observe };
  const stray = ['trigger', 'key', 'columns', 'inserts', 'no-inserts', 'observe'].find(
    (name) => name in values,
  );
  if (stray && !values.help)
    throw new UsageError(`--${stray} applies only to: schema DIALECT --trigger TABLE. See --help.`);
  return undefined;
}

function wholeNumber(option: string, value: string | undefined): number | undefined {
  if (value === undefined) return undefined;
  if (/^\d+$/.test(value) && Number.isSafeInteger(Number(value))) return Number(value);
  throw new UsageError(`--${option} is "${value}". Write a whole number.`);
}
