// The commands `pause` and `resume`. They need only the store. ticks.ts has those that need the application's code.

import { JobPauses, KnownJobs, type KnownJob } from '../../jobs/scheduling/index.js';
import { UsageError, type CliArgs } from './args.js';
import type { Command, CommandResult } from './commands.js';
import type { OpenStore } from './open-store.js';
import { describePlace } from './output.js';

export const jobCommands: Readonly<Record<string, Command>> = { pause, resume };

const MAX_SHOWN_NAMES = 50;

async function pause(args: CliArgs, store: OpenStore): Promise<CommandResult> {
  const name = requireName(args);
  const reason = args.reason?.trim();
  if (!reason)
    throw new UsageError("Nothing was paused. Give a reason, such as --reason 'The bank is down'.");
  const known = await knownJobs(args, store);
  const matches = known.filter((job) => job.name === name);
  if (matches.length === 0 && !args.confirm)
    return unchanged(
      args,
      known,
      `No replica has announced a job named "${name}". To pause that name anyway, add --confirm.`,
    );
  let isNew = false;
  for (const job of matches.length > 0 ? matches : jobsOfBothKinds(name))
    if (await pausesOf(job, args, store).pause(name, reason)) isNew = true;
  const text =
    `"${name}" ${isNew ? 'is' : 'was already'} paused. A run that has started goes on.\n` +
    'The pause ends if the store loses its data.';
  return { text, data: { name, paused: true }, isFine: true };
}

async function resume(args: CliArgs, store: OpenStore): Promise<CommandResult> {
  const name = requireName(args);
  let wasPaused = false;
  for (const job of jobsOfBothKinds(name)) if (await pausesOf(job, args, store).resume()) wasPaused = true;
  if (!wasPaused)
    return unchanged(args, await knownJobs(args, store), `No job is paused under the name "${name}".`);
  const text = `"${name}" runs again from its next tick on. Skipped ticks do not run by themselves.`;
  return { text, data: { name, paused: false }, isFine: true };
}

function requireName({ command, key }: CliArgs): string {
  if (!key) throw new UsageError(`Which job? Write: npx nestjs-distributed-lock ${command} JOB`);
  return key;
}

function jobsOfBothKinds(name: string): KnownJob[] {
  return [false, true].map((isDynamic) => ({ name, isDynamic }));
}

function knownJobs({ tenant }: CliArgs, { locks, address }: OpenStore): Promise<KnownJob[]> {
  return new KnownJobs(locks, { store: address, tenant }).list();
}

function pausesOf(
  { name, isDynamic }: KnownJob,
  { tenant }: CliArgs,
  { locks, address }: OpenStore,
): JobPauses {
  return new JobPauses(locks, { store: address, tenant }, [name], isDynamic);
}

function unchanged(args: CliArgs, known: readonly KnownJob[], why: string): CommandResult {
  const names = [...new Set(known.map(({ name }) => name))];
  const shown = names.slice(0, MAX_SHOWN_NAMES).map((name) => `"${name}"`);
  if (names.length > shown.length) shown.push(`and ${names.length - shown.length} more`);
  const text = `Nothing was changed. ${why}\nThe known jobs are: ${shown.join(', ') || 'none'}.\n${describePlace(args, 'locks')}`;
  return { text, data: { names }, isFine: false };
}
