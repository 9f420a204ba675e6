// The commands `ticks`, `repeat` and `mark-handled`. They need the code of the jobs, so they boot the application as a script.

import { isConfirmable, rootCauseMessage, shellCommand, warn } from '../../core/index.js';
import { JOBS_IN_SCRIPT, type JobsInScript } from '../../module/index.js';
import {
  markMissedTicksHandled,
  repeatMissedTicks,
  runsOf,
  selectMissedTicks,
  shownState,
  type ScheduledJobs,
} from '../../jobs/nest/index.js';
import { UsageError, type CliArgs } from './args.js';
import { loadRootModule } from './audit.js';
import type { CommandResult } from './commands.js';
import { table } from './output.js';

export const TICK_COMMANDS: readonly string[] = ['ticks', 'repeat', 'mark-handled'];

type Command = (jobs: ScheduledJobs) => Promise<CommandResult>;

export async function tickCommand(args: CliArgs): Promise<CommandResult> {
  if (!args.app)
    throw new UsageError('Which application? Name the compiled root module: --app dist/app.module.js');
  const command = args.command === 'ticks' ? list(args) : args.all ? changeAll(args) : change(args);
  const root = await loadRootModule(args.app);
  const { NestFactory } = await import('@nestjs/core');
  const app = await NestFactory.create(root, {
    logger: args.json ? false : ['error', 'warn'],
    abortOnError: false,
  });
  try {
    const jobs = app.get<JobsInScript>(JOBS_IN_SCRIPT, { strict: false })();
    await app.init();
    return await command(jobs);
  } finally {
    await app.close();
  }
}

function list({ app }: CliArgs): Command {
  return async (jobs) => {
    const ticks = (await jobs.overview()).flatMap((job) =>
      job.unresolvedTicks.map((tick) => ({
        name: job.name,
        plannedAt: tick.plannedAt.toISOString(),
        state: shownState(job, tick),
        error: runsOf(job, tick)[0]?.error ?? null,
      })),
    );
    if (ticks.length === 0)
      return { text: 'No tick has failed or was missed.', data: { ticks }, isFine: true };
    const rows = ticks.map(({ name, plannedAt, state, error }) => [name, plannedAt, state, error ?? '-']);
    const suggest = (command: string): string =>
      shellCommand(command, 'JOB', { at: 'TIME', app, reason: 'TEXT' });
    const text = [
      table([['JOB', 'TIME', 'STATE', 'LAST ERROR'], ...rows]),
      '',
      `To run a tick again: ${suggest('repeat')}`,
      `To close it without a run: ${suggest('mark-handled')}`,
      `To run all missed ticks of a job: ${shellCommand('repeat', 'JOB', { all: true, app })}`,
      `To close all missed ticks of a job: ${shellCommand('mark-handled', 'JOB', { all: true, app })}`,
    ];
    return { text: text.join('\n'), data: { ticks }, isFine: true };
  };
}

/** Without a revision, it only shows the ticks. */
function changeAll({ command, key: job, app, revision, reason: given, confirm }: CliArgs): Command {
  const isRepeat = command === 'repeat';
  if (isRepeat && confirm)
    throw new UsageError('Nothing was changed: --confirm applies to one tick. Name it with --at.');
  const reason = given?.trim() ?? '';
  if (!job) throw new UsageError(`Which job? Write: npx nestjs-distributed-lock ${command} JOB --all`);
  if (revision !== undefined && !reason)
    throw new UsageError("Nothing was changed. Give a reason, such as --reason 'Billed by hand'.");
  const show = async (jobs: ScheduledJobs, finding: string): Promise<CommandResult> => {
    const { times, revision } = await selectMissedTicks(jobs, job);
    const data = { changed: false, job, times, revision };
    if (times.length === 0) return { text: `${finding} "${job}" has no missed tick.`, data, isFine: false };
    const next = shellCommand(command, job, { all: true, app, revision });
    const text = [
      ...times,
      '',
      `${finding} These ticks of "${job}" were missed. ${isRepeat ? 'Mark those as handled whose work is not needed' : 'Repeat those whose work is still needed'}.`,
      `${isRepeat ? 'To run exactly these, oldest first' : 'To close exactly these without a run'}:\n  ${next} --reason ''`,
    ];
    return { text: text.join('\n'), data, isFine: false };
  };
  return async (jobs) => {
    if (revision === undefined) return show(jobs, 'Nothing was changed yet.');
    const report = await (isRepeat ? repeatMissedTicks : markMissedTicksHandled)(jobs, job, {
      revision,
      reason,
    });
    if (report.outcome === 'moved-on') return show(jobs, report.message);
    const changed = report.outcome === 'changed';
    return { text: report.message, data: { changed, job, ...report, reason }, isFine: changed };
  };
}

/** Checks the arguments at once, so that a mistake costs no boot. */
function change({ command, key: job, at = '', reason: given, confirm: confirmed }: CliArgs): Command {
  const [time, reason] = [new Date(at), given?.trim()];
  if (!job || Number.isNaN(time.getTime()) || !reason)
    throw new UsageError(
      `Nothing was changed. Write: ${command} JOB --at 2026-03-01T06:00:00Z --reason TEXT`,
    );
  const values = { job, plannedAt: time.toISOString(), reason };
  const ended = (state: string, isFine = true): CommandResult => ({
    text: `The tick of "${job}" planned for ${values.plannedAt} ${state}.`,
    data: { ...values, changed: isFine },
    isFine,
  });
  return async (jobs) => {
    if (command === 'mark-handled') {
      await jobs.markHandled(job, time);
      warn('RUN_HANDLED', values);
      return ended('is marked as handled');
    }
    let isAccepted = false;
    const onAccepted = (): void => {
      if (!isAccepted) warn('RUN_REPEAT_REQUESTED', values);
      isAccepted = true;
    };
    try {
      await jobs.repeatObserved(job, time, { confirmed, onAccepted });
      return ended('has succeeded');
    } catch (error) {
      if (isConfirmable(error)) {
        const text = error.message.replace(/ To accept the risk.*/, '');
        return {
          text: `${text}\nIf you are sure, repeat the command with --confirm.`,
          data: { ...values, changed: false },
          isFine: false,
        };
      }
      if (!isAccepted) throw error;
      return ended(`has failed again: ${rootCauseMessage(error)}`, false);
    }
  };
}
