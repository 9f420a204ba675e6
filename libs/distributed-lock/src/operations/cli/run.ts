// Dispatches a CLI command, and turns its result or error into output and an exit code. `main.ts` calls it.

import { isError, printable, hasCode, isLockError, rootCauseMessage } from '../../core/index.js';
import { isUnrepeatable } from '../../jobs/scheduling/index.js';
import { parseCliArgs, UsageError, type CliArgs } from './args.js';
import { audit } from './audit.js';
import { callCommands } from './calls.js';
import { commands, type CommandResult } from './commands.js';
import { HELP } from './help.js';
import { jobCommands } from './jobs.js';
import { openStore } from './open-store.js';
import { schemaSql } from './schema.js';
import { TICK_COMMANDS, tickCommand } from './ticks.js';

/** 0: success. 1: a problem was found, nothing was released or changed, or the store did not respond. 2: usage error. */
type ExitCode = 0 | 1 | 2;

/** The output streams: those of `process`, or a test's. */
interface Terminal {
  readonly stdout: { write(text: string): unknown };
  readonly stderr: { write(text: string): unknown };
}

/** Runs the command in `argv`. Errors are printed on one line, and never thrown. */
export async function run(argv: readonly string[], terminal: Terminal): Promise<ExitCode> {
  try {
    return await dispatch(argv, terminal);
  } catch (error) {
    return printError(error, argv.includes('--json'), terminal);
  }
}

async function dispatch(argv: readonly string[], terminal: Terminal): Promise<ExitCode> {
  const args = parseCliArgs(argv);
  if (args.command === 'audit' && !args.help) return print(await audit(args), args, terminal);
  if (args.command === 'schema' && !args.help) return print(schemaSql(args), args, terminal);
  if (TICK_COMMANDS.includes(args.command) && !args.help)
    return print(await tickCommand(args), args, terminal);
  const command = callCommands[args.command] ?? jobCommands[args.command] ?? commands[args.command];
  if (args.help || !command) {
    terminal.stdout.write(`${HELP}\n`);
    return args.help ? 0 : 2;
  }
  const store = await openStore(args);
  try {
    return print(await command(args, store), args, terminal);
  } finally {
    await store.close();
  }
}

function print({ text, data, isFine }: CommandResult, { json }: CliArgs, { stdout }: Terminal): ExitCode {
  stdout.write(`${(json ? JSON.stringify(data, null, 2) : text).replace(/[^\n]+/g, printable)}\n`);
  return isFine ? 0 : 1;
}

function printError(error: unknown, json: boolean, { stdout, stderr }: Terminal): ExitCode {
  const why = rootCauseMessage(error);
  const message = isError(error) ? error.message : String(error);
  const whole = isLockError(error) && !message.includes(why) ? `${message} (${why})` : message;
  const code = isLockError(error) ? error.code : 'WRONG_USE';
  if (json) stdout.write(`${JSON.stringify({ error: { code, message: whole } }, null, 2)}\n`);
  else stderr.write(`${whole.replace(/[^\n]+/g, printable)}\n`);
  const isUsageError =
    error instanceof UsageError || hasCode(error, 'LOCK_CONFIG_INVALID', 'LOCK_KEY_INVALID');
  return isUsageError && !isUnrepeatable(error) ? 2 : 1;
}
