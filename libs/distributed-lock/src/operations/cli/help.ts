// The text of `--help`.

import type { FlagName } from './args.js';

const FLAG_TEXTS: Readonly<Record<Exclude<FlagName, 'help'>, readonly [value: string, text: string]>> = {
  store: ['URL', 'The lock store. Default: LOCK_STORE'],
  namespace: ['NAME', 'As in forRoot()'],
  'key-prefix': ['TEXT', "The store's keyPrefix"],
  'token-offset': ['N', "The store's tokenOffset"],
  'idempotency-store': ['URL', 'The records, if they are not beside the locks'],
  'idempotency-key-prefix': ['TEXT', "That store's keyPrefix"],
  encryption: ['FILE', 'A compiled module that exports your encryption'],
  tenant: ['NAME', "The key's tenant"],
  operation: [
    'NAME',
    "The route of a client's key, such as 'POST /invoices/:id/pay', or the method's option name",
  ],
  caller: ['ID', "The call's caller"],
  token: ['N', 'The holder to release'],
  fence: ['URL', 'The database with the guarded tables'],
  reason: ['TEXT', 'Required for each change but resume'],
  all: ['', 'forget, repeat, mark-handled: list many, and print the command for them'],
  revision: ['R', 'The revision that show or --all has printed'],
  step: ['NAME', 'The step to settle'],
  result: ['JSON', 'What the step or method would have returned'],
  refused: ['', 'The provider has refused the step'],
  'no-effect': ['', 'The step may be sent again'],
  confirm: ['', 'Make a change that was questioned'],
  app: ['FILE', 'The compiled root module: dist/app.module.js'],
  at: ['TIME', "The tick's planned time, unless JOB is its log line"],
  scan: ['', 'calls: list unknown outcomes without steps'],
  after: ['CURSOR', 'calls: the next page'],
  'min-replicas': ['N', "doctor: the store's minReplicas"],
  replicas: ['N', "doctor: your application's replicas, at most"],
  'pool-size': ['N', 'doctor: the poolSize of store and guard'],
  'app-pool-size': ['N', "doctor: your own pool's size. Default 10"],
  schema: ['NAME', 'schema: a PostgreSQL schema'],
  trigger: ['TABLE', "schema: print this table's write trigger"],
  key: ['TEMPLATE', "--trigger: a row's lock, with column names: 'account:<id>'"],
  columns: ['A,B', '--trigger: check only the updates that change these, or the key'],
  inserts: ['', '--trigger: check inserts too'],
  'no-inserts': ['', '--trigger: let inserts into a child table pass'],
  observe: ['', "--trigger: only warn, in PostgreSQL's log"],
  down: ['', 'schema: drop the tables, or only the trigger'],
  json: ['', 'Print JSON'],
};

/** The rows of the help's flag list, as pairs of `--flag placeholder` and description. */
const FLAGS = Object.entries(FLAG_TEXTS).map(
  ([name, [value, text]]) => [`--${name} ${value}`.trim(), text] as const,
);

export const HELP = `Who holds a lock, and how to free it. Which calls are unfinished, and how to settle them.

  npx nestjs-distributed-lock ls [PREFIX]     locks that are held for more than a second, and who waits
  npx nestjs-distributed-lock show KEY        the lock or the call with this key, and what you can do
  npx nestjs-distributed-lock release KEY --token N --reason TEXT
  npx nestjs-distributed-lock calls [TEXT]    the unfinished calls, oldest first. With TEXT, those whose key, method, lock or error has it
  npx nestjs-distributed-lock resolve-step KEY --step NAME (--result JSON | --refused | --no-effect) --revision R --reason TEXT
  npx nestjs-distributed-lock recover KEY --revision R --reason TEXT
  npx nestjs-distributed-lock resolve KEY --result JSON --revision R --reason TEXT
  npx nestjs-distributed-lock forget KEY --revision R --reason TEXT
  npx nestjs-distributed-lock forget TEXT --all  the stopped calls that have TEXT, and how to forget them in one step
  npx nestjs-distributed-lock ticks --app FILE  the failed, missed and interrupted ticks
  npx nestjs-distributed-lock repeat JOB --at TIME --app FILE --reason TEXT
  npx nestjs-distributed-lock repeat JOB --all --app FILE  the missed ticks, and how to repeat them in one step
  npx nestjs-distributed-lock mark-handled JOB --at TIME --app FILE --reason TEXT
  npx nestjs-distributed-lock mark-handled JOB --all --app FILE  the missed ticks, and how to mark them in one step
  npx nestjs-distributed-lock pause JOB --reason TEXT
  npx nestjs-distributed-lock resume JOB
  npx nestjs-distributed-lock doctor          what makes locks unsafe on this server
  npx nestjs-distributed-lock audit FILE      what makes locked methods unsafe. FILE is the compiled root module: dist/app.module.js
  npx nestjs-distributed-lock schema DIALECT  the SQL that creates the tables, for postgres, mysql or sqlite
  npx nestjs-distributed-lock schema DIALECT --trigger TABLE --key TEMPLATE

Write ids in KEY and PREFIX as they are: 'invoice:GTC/2025/0003'. KEY may also be a line of the log, in single quotes.
For a call, KEY may also be its id. show prints the revision: if the call has moved on since, nothing is changed.

${FLAGS.map(([flag, text]) => `  ${flag.padEnd(20)}  ${text}`).join('\n')}

Exit code: 0 fine; 1 something was found, not released or not changed, or did not respond; 2 usage error.`;
