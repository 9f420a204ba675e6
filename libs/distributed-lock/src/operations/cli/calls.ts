// The commands for idempotent calls: `calls`, `resolve-step`, `recover`, `resolve` and `forget`. It also adds the calls to
// the output of `ls` and `show`. `CallInspector` has the rules.

import {
  describeDuration,
  hasCode,
  printable,
  readableKey,
  rootCauseMessage,
  shellCommand,
  warningOf,
  warningText,
} from '../../core/index.js';
import {
  causeOf,
  describeAction,
  describeScan,
  factsOf,
  isKeptUntilSettled,
  isStoppedRecord,
  type CallAction,
  type CallAddress,
  type IdempotencyService,
  type CallView,
  BEFORE_FORGET_ALL,
  FORGOTTEN,
  settledValues,
  type Selection,
} from '../../idempotency/index.js';
import { UsageError, type CliArgs } from './args.js';
import { callTable, needsIds } from './call-table.js';
import { commands, type Command, type CommandResult } from './commands.js';
import { hasRecords, withRecords } from './open-records.js';
import type { OpenStore } from './open-store.js';
import { describePlace, locationFlags, table } from './output.js';

export const callCommands: Readonly<Record<string, Command>> = {
  calls: (args, store) => withRecords(args, store, (idempotency) => list(args, idempotency)),
  ls: listLocksAndMentionCalls,
  show: showAndMentionTicks,
  'resolve-step': (args, store) => change(args, store, stepAction(args)),
  recover: (args, store) => change(args, store, 'recover'),
  resolve: (args, store) => change(args, store, 'resolve'),
  forget: (args, store) => (args.all ? forgetAll(args, store) : change(args, store, 'forget')),
};

const PAGE_SIZE = 100;
/** A cursor, in the form that the Redis and SQL stores return. */
const CURSOR = /^\d+(?::[\w-]+)?$/;

async function list(args: CliArgs, idempotency: IdempotencyService): Promise<CommandResult> {
  if (args.scan) return scan(args, idempotency);
  if (args.after !== undefined && !CURSOR.test(args.after))
    throw new UsageError('--after is invalid. Copy it from the last line of the previous page.');
  const {
    calls: found,
    next,
    incomplete,
    scannedAt,
  } = args.key
    ? await idempotency.inspector.search(args.key, PAGE_SIZE)
    : await idempotency.inspector.page(args.after ?? '', PAGE_SIZE);
  // A call without a key may be of any tenant.
  const calls = found.filter(
    ({ key, tenant }) => args.tenant === undefined || key === '' || tenant === args.tenant,
  );
  // A search has no next page, and stops at its limit.
  const mayHaveMore = Boolean(args.key) && found.length >= PAGE_SIZE;
  const data = { calls, next: next || null, incomplete, scannedAt, ...(args.key && { mayHaveMore }) };
  const nextPage = next
    ? [`Next page: ${shellCommand('calls', undefined, { ...locationFlags(args), after: next })}`]
    : [];
  const scanCommand = `${shellCommand('calls', undefined, locationFlags(args))} --scan`;
  const asOf = scannedAt ? [`${describeScan(scannedAt)} To scan now: ${scanCommand}`] : [];
  if (calls.length === 0 && incomplete)
    return { text: [`The list is incomplete. ${incomplete}`, ...nextPage].join('\n'), data, isFine: false };
  if (calls.length === 0) {
    const text = args.key
      ? ['No call has this key or id, and none of the oldest 1,000 unfinished calls matches.']
      : next || args.after
        ? ['No call on this page is unfinished.', ...nextPage]
        : await describeNone(idempotency);
    const others = `To count other calls whose outcome is unknown: ${scanCommand}`;
    return { text: [...text, ...asOf, describePlace(args, 'calls'), others].join('\n'), data, isFine: true };
  }
  const show = shellCommand('show', needsIds(calls) ? 'ID' : 'KEY', locationFlags(args));
  const text = [
    callTable(calls),
    '',
    ...asOf,
    `More about one of them, and how to settle it: ${show}`,
    ...nextPage,
  ];
  if (calls.filter(isStoppedRecord).length > 1) {
    const command = shellCommand('forget', args.key || 'TEXT', { ...locationFlags(args), all: true });
    text.push(`To see the stopped calls of one cause, and how to forget them in one step: ${command}`);
  }
  if (mayHaveMore)
    text.push(
      'More calls may match. Search for a longer text, or list all calls in pages:',
      `  ${shellCommand('calls', undefined, locationFlags(args))}`,
    );
  if (calls.some(({ key, record }) => key === '' && record)) text.push(UNNAMED_HINT);
  if (calls.some(({ key }) => key === '')) text.push(ENCRYPTION_HINT);
  if (incomplete) text.push(`The list is incomplete. ${incomplete}`);
  return { text: text.join('\n'), data, isFine: !incomplete };
}

async function scan(args: CliArgs, { inspector }: IdempotencyService): Promise<CommandResult> {
  const calls = await inspector.scan();
  const counts = new Map<string, number>();
  for (const { method } of calls) counts.set(method, (counts.get(method) ?? 0) + 1);
  const methods = [...counts]
    .map(([method, count]) => ({ method, count }))
    .sort((one, next) => next.count - one.count);
  const data = { methods, calls };
  if (calls.length === 0)
    return {
      text: `No record without steps has an unknown outcome.\n${describePlace(args, 'calls')}`,
      data,
      isFine: true,
    };
  const text = [
    table([['UNKNOWN', 'METHOD'], ...methods.map(({ method, count }) => [String(count), method])]),
    '',
    table([
      ['ID', 'KEY', 'METHOD', 'STATE'],
      ...calls
        .slice(0, PAGE_SIZE)
        .map(({ id, key, method, status }) => [id, readableKey(key) || '-', method, status]),
    ]),
    ...(calls.length > PAGE_SIZE ? [`--json lists the other ${calls.length - PAGE_SIZE}.`] : []),
    '',
    `More about one of them: ${shellCommand('show', 'ID', locationFlags(args))}`,
  ];
  return { text: text.join('\n'), data, isFine: true };
}

const UNNAMED_HINT =
  'With encryption, or on 1.7, a crashed call has no key until it is retried. To check a key that you suspect, pass it to show.';
const ENCRYPTION_HINT =
  'To read encrypted calls, add --encryption FILE: a compiled module that exports your encryption.';

/**
 * Says why no call is listed. A journal that may not be read looks empty, so it is opened to find out. Not on SQLite, where
 * that would create the table.
 */
async function describeNone({ store }: IdempotencyService): Promise<string[]> {
  try {
    if (store.kind !== 'sqlite') await store.journal?.open();
    return ['No call is unfinished.', 'One that has just crashed is listed when its lease has expired.'];
  } catch (error) {
    if (!hasCode(error, 'LOCK_CONFIG_INVALID')) throw error;
    return [
      'No call has stopped, and none with steps can be listed. That is right for an application without steps.',
      (error as Error).message,
    ];
  }
}

async function listLocksAndMentionCalls(args: CliArgs, store: OpenStore): Promise<CommandResult> {
  const locks = await commands.ls(args, store);
  if (args.json || !hasRecords(args, store)) return locks;
  // The locks are listed even if the records cannot be read.
  const page = await withRecords(args, store, ({ calls }) => calls.page('', 10)).catch(() => undefined);
  if (!page?.calls.length) return locks;
  return {
    ...locks,
    text: `${locks.text}\n\nSome calls are unfinished: ${shellCommand('calls', undefined, locationFlags(args))}`,
  };
}

/** A pasted log line with a planned time is about a tick, whose state only the application can read. */
async function showAndMentionTicks(args: CliArgs, store: OpenStore): Promise<CommandResult> {
  const shown = await showLockAndCall(args, store);
  if (args.at === undefined) return shown;
  const ticks = shellCommand('ticks', undefined, { app: args.app ?? 'dist/app.module.js' });
  return {
    ...shown,
    text: `${shown.text}\n\nThis is a tick of a scheduled job. To see and settle it: ${ticks}`,
  };
}

/** A key may be that of a lock, of a call, or of both. */
async function showLockAndCall(args: CliArgs, store: OpenStore): Promise<CommandResult> {
  const isOfCall = [args.operation, args.caller, args.encryption].some((one) => one !== undefined);
  let lock: CommandResult;
  try {
    lock = await commands.show(args, store);
  } catch (error) {
    return showCallAlone(args, store, error);
  }
  if (!isOfCall && !hasRecords(args, store)) return lock;
  const isHeld = Boolean((lock.data as { readonly holder?: unknown }).holder);
  let calls: CallView[];
  try {
    calls = await withRecords(args, store, ({ inspector }) => inspector.find(addressOf(args)));
  } catch (error) {
    if (isOfCall || (args.idempotencyStore !== undefined && !isHeld)) throw error;
    // An application with locks alone may have no table for records.
    const note = `\nWhether a call has this key is unknown: ${rootCauseMessage(error)}`;
    return isHeld ? lock : { ...lock, text: lock.text + note };
  }
  if (calls.length === 0)
    return isHeld && !isOfCall ? lock : { ...lock, text: `${lock.text}\n${describeAbsence(args)}` };
  const texts = [...(isHeld ? [lock.text] : []), ...calls.map(describe), ...describeAlike(args, calls)];
  return { text: texts.join('\n\n'), data: { ...(lock.data as object), calls }, isFine: true };
}

/** The records may be on a server that still responds. The exit code and the JSON keep the failure. */
async function showCallAlone(args: CliArgs, store: OpenStore, error: unknown): Promise<CommandResult> {
  if (args.idempotencyStore === undefined || !hasCode(error, 'STORE_UNAVAILABLE')) throw error;
  const calls = await withRecords(args, store, ({ inspector }) => inspector.find(addressOf(args))).catch(
    () => [],
  );
  if (calls.length === 0) throw error;
  const message = `The lock could not be read: ${store.address} is unavailable (${rootCauseMessage(error)}).`;
  const text = [message, ...calls.map(describe)].join('\n\n');
  return { text, data: { error: { code: 'STORE_UNAVAILABLE', message }, calls }, isFine: false };
}

function describe(call: CallView): string {
  const { id, key, status, advice, actions, commands, revision, unfinished, record } = call;
  const facts = Object.entries({
    ...factsOf(call, describeDuration, readableKey),
    'Lease ends in': record?.leaseRemainingMs && describeDuration(record.leaseRemainingMs),
    'Record expires in': record && !isKeptUntilSettled(record) && describeDuration(record.expiresInMs),
    Revision: revision,
  }).flatMap(([name, value]) => (value ? [[`  ${name}`, value]] : []));
  const suggestions = actions.map(
    (action, i) => `${describeAction(action, call).condition}:\n  ${commands[i]}`,
  );
  const title = `The call "${readableKey(key || id)}"${unfinished ? ' is unfinished' : ''}: ${status}.`;
  const hint = unfinished?.key === '' ? [ENCRYPTION_HINT] : [];
  return [title, table(facts), advice, ...hint, ...(actions.length > 0 ? ['', ...suggestions] : [])].join(
    '\n',
  );
}

function describeAlike(args: CliArgs, calls: readonly CallView[]): string[] {
  return [...new Set(calls.filter(isStoppedRecord).map(causeOf))].map(
    (cause) =>
      'To see all stopped calls with this cause, and how to forget them in one step:\n' +
      `  ${shellCommand('forget', cause, { ...locationFlags(args), all: true })}`,
  );
}

function describeAbsence(args: CliArgs, finding = 'No call has a record under this key.'): string {
  return (
    `${finding} ${describePlace(args, 'calls')}\n` +
    "For a client's key, add --operation 'POST /your/:route' and --caller ID."
  );
}

function stepAction({ noEffect, refused, result }: CliArgs): CallAction {
  if ([noEffect, refused, result].filter((one) => one !== undefined).length > 1)
    throw new UsageError('Nothing was changed: write only one of --result, --refused and --no-effect.');
  if (refused) return 'refused';
  return noEffect ? 'no-effect' : 'completed';
}

function change(args: CliArgs, store: OpenStore, action: CallAction): Promise<CommandResult> {
  const { command, revision, reason, step, result, noEffect, refused, confirm: confirmed } = args;
  const address = addressOf(args);
  // `resolve --step charge` must not end the whole call.
  if (
    command !== 'resolve-step' &&
    (step !== undefined || noEffect || refused || (result !== undefined && action !== 'resolve'))
  )
    throw new UsageError(
      `Nothing was changed: ${command} concerns the whole call. For one step, use resolve-step.`,
    );
  return withRecords(args, store, async ({ inspector }) => {
    const report =
      revision === undefined
        ? { outcome: 'revision-missing', message: 'Nothing was changed: --revision is missing.' }
        : await inspector.change(address, {
            action,
            step,
            result,
            revision,
            reason: reason ?? '',
            confirmed,
            isRemote: true,
          });
    const changed = report.outcome === 'changed';
    const data = { changed, ...report, reason };
    if (changed) return { text: printable(report.message), data, isFine: true };
    if (report.outcome === 'unconfirmed')
      return {
        text: `${report.message}\nIf you are sure, repeat the command with --confirm.`,
        data,
        isFine: false,
      };
    const calls = await inspector.find(address);
    // Only somebody who has asked for the command is told how to forget a completed call.
    const asksToForget = action === 'forget' && revision === undefined;
    const now = calls.map((call) =>
      describe(
        call.record?.state === 'done' && !asksToForget
          ? { ...call, advice: 'Every retry gets the stored outcome.', actions: [] }
          : call,
      ),
    );
    const text =
      calls.length > 0
        ? [report.message, ...now].join('\n')
        : describeAbsence(args, 'Nothing was changed: no call was found.');
    return { text, data: { ...data, calls }, isFine: false };
  });
}

function addressOf({ command, key, operation, caller, tenant }: CliArgs): CallAddress {
  if (!key) throw new UsageError(`Which call? Write: npx nestjs-distributed-lock ${command} payment:42`);
  return { key, operation, caller, tenant };
}

/** The command `forget TEXT --all`. `CallSelection` has the rules. Without a revision, it only shows the calls. */
function forgetAll(args: CliArgs, store: OpenStore): Promise<CommandResult> {
  const { key: text, revision, reason = '', operation, caller, step, result } = args;
  if (!text) throw new UsageError('Which calls? Write: npx nestjs-distributed-lock forget TEXT --all');
  if ([operation, caller, step, result].some((flag) => flag !== undefined))
    throw new UsageError(
      'Nothing was changed: --all selects calls only by TEXT. Remove --operation, --caller, --step and --result.',
    );
  return withRecords(args, store, async ({ inspector: { selection } }) => {
    const scope = { text, tenant: args.tenant };
    if (revision === undefined)
      return showSelection(args, await selection.select(scope), 'Nothing was changed yet.');
    const report = await selection.forget(scope, { revision, reason, isRemote: true });
    if (report.outcome === 'moved-on')
      return showSelection(args, await selection.select(scope), report.message);
    const changed = report.outcome === 'changed';
    return {
      text: [...report.forgotten.map((call) => logLineOf(call, args)), report.message].join('\n'),
      data: { changed, ...report, reason },
      isFine: changed,
    };
  });
}

function showSelection(args: CliArgs, { calls, revision }: Selection, finding: string): CommandResult {
  const data = { changed: false, calls, revision };
  if (calls.length === 0)
    return {
      text: `${finding} No stopped call matches.\n${describePlace(args, 'calls')}`,
      data,
      isFine: false,
    };
  const command = shellCommand('forget', args.key, { ...locationFlags(args), all: true, revision });
  const text = [
    callTable(calls),
    '',
    `${finding} ${calls.length === 1 ? '1 stopped call matches' : `${calls.length} stopped calls match`}.`,
    BEFORE_FORGET_ALL,
    `To forget exactly these:\n  ${command} --reason ''`,
  ];
  return { text: text.join('\n'), data, isFine: false };
}

/** The output is a log too, because the replica that has logged the stop may be gone. */
function logLineOf(call: CallView, args: CliArgs): string {
  const values = settledValues(call, FORGOTTEN, args.reason?.trim(), locationFlags(args));
  return printable(`[CALL_SETTLED] ${warningText(warningOf('CALL_SETTLED', values))}`);
}
