// The command `forget TEXT --all`. `CallSelection` has the rules.

import { printable, shellCommand, warningOf, warningText } from '../../core/index.js';
import {
  BEFORE_FORGET_ALL,
  FORGOTTEN,
  settledValues,
  type CallView,
  type Selection,
} from '../../idempotency/index.js';
import { UsageError, type CliArgs } from './args.js';
import { callTable } from './call-table.js';
import type { CommandResult } from './commands.js';
import { withRecords } from './open-records.js';
import type { OpenStore } from './open-store.js';
import { describePlace, locationFlags } from './output.js';

/** Without a revision, it only shows the calls. */
export function forgetAll(args: CliArgs, store: OpenStore): Promise<CommandResult> {
  const { key: text, revision, reason = '', operation, caller, step, result } = args;
  if (!text) throw new UsageError('Which calls? Write: npx nestjs-distributed-lock forget TEXT --all');
  if ([operation, caller, step, result].some((flag) => flag !== undefined))
    throw new UsageError(
      'Nothing was changed: --all selects calls only by TEXT. Remove --operation, --caller, --step and --result.',
    );
  return withRecords(args, store, async ({ inspector: { selection } }) => {
    const scope = { text, tenant: args.tenant };
    if (revision === undefined) return show(args, await selection.select(scope), 'Nothing was changed yet.');
    const report = await selection.forget(scope, { revision, reason, isRemote: true });
    if (report.outcome === 'moved-on') return show(args, await selection.select(scope), report.message);
    const changed = report.outcome === 'changed';
    return {
      text: [...report.forgotten.map((call) => logLineOf(call, args)), report.message].join('\n'),
      data: { changed, ...report, reason },
      isFine: changed,
    };
  });
}

function show(args: CliArgs, { calls, revision }: Selection, finding: string): CommandResult {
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
