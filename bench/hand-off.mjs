// How long a lock is idle between its holder and the next one, and how many commands that costs Redis.
import { setTimeout as sleep } from 'node:timers/promises';

import { connect, OURS, PEERS } from './setup/libraries.mjs';
import { startContenders, stop } from './setup/processes.mjs';
import { countCommands, startRedis } from './setup/redis-server.mjs';
import { atMost, bestFirst } from './setup/results.mjs';
import { takeTurns } from './setup/rounds.mjs';

const PROCESSES = 4;
const WAITERS_IN_EACH = [1, 10, 50];
/** How long each waiter then holds the lock. */
const WORK_MS = 5;

/** What counts as constant for 50 times as many waiters. The last few have no waiter left to notify, so small crowds need less. */
const CONSTANT = 1.5;

/** One clock for all processes of the machine. */
const nowMs = () => Number(process.hrtime.bigint()) / 1e6;

let pauses = 0;
/** Spreads evenly over 50 to 150 ms, so that a library that polls is met at any point of its interval. */
const nextPauseMs = () => 50 + (((pauses += 1) * 61.8) % 100);

export async function contender(library, port) {
  const withLock = await connect(library, port);
  let endWork;
  return {
    hold: (key) =>
      new Promise((held, failed) => {
        const work = () => {
          held();
          return new Promise((resolve) => (endWork = resolve));
        };
        withLock(key, work).catch(failed);
      }),
    release() {
      endWork();
      return nowMs();
    },
    /** Resolves with the time at which it got the lock. */
    waitFor: (key) => withLock(key, async () => nowMs()),
    waitInCrowd: (key, waiters) =>
      Promise.all(Array.from({ length: waiters }, () => withLock(key, () => sleep(WORK_MS)))),
  };
}

export async function measure({ rounds, warmUpMs, peers }) {
  const redis = await startRedis();
  const start = (name, processes) =>
    startContenders(import.meta.filename, Array(processes).fill(name), redis.port);
  const teams = [];
  for (const name of [OURS, ...peers]) teams.push({ name, members: await start(name, 2) });
  for (const team of teams) await warmUp(team, warmUpMs);
  const delays = await takeTurns(teams, rounds, (team) => handOffMs(team));

  // A library that polls rarely needs few commands, but leaves the lock idle. So only the fastest peers are compared.
  const fastest = bestFirst(delays, 'lowest')
    .filter(([name]) => PEERS.includes(name))
    .slice(0, 3);
  const crowd = teams.filter(({ name }) => name === OURS || fastest.some(([peer]) => peer === name));
  for (const { name, members } of crowd) members.push(...(await start(name, PROCESSES - members.length)));
  const commands = [];
  for (const waiters of WAITERS_IN_EACH) {
    const figures = {};
    for (const team of crowd) figures[team.name] = await commandsPerHandOff(team, waiters, redis.port);
    commands.push(figures);
  }
  await stop(...teams.flatMap(({ members }) => members), redis);

  const [peer, peerMs] = fastest[0];
  const growth = commands.at(-1)[OURS] / commands[0][OURS];
  return [
    {
      title: 'Hand-off to a waiter in another process',
      unit: 'ms',
      best: 'lowest',
      figures: delays,
      aims: [atMost(1, delays[OURS] / peerMs, `× the best peer, ${peer}`)],
    },
    ...WAITERS_IN_EACH.map((waiters, i) => ({
      title: `Redis commands for each hand-off, ${PROCESSES} processes with ${waiters} waiting in each`,
      unit: 'commands',
      best: 'lowest',
      figures: commands[i],
      aims: waiters === 50 ? [atMost(CONSTANT, growth, '× as many as with 1 waiting in each')] : [],
    })),
  ];
}

/** With the pauses of the measurement, there would be too few hand-offs for Node to compile what they run. */
async function warmUp(team, forMs) {
  const endsAtMs = performance.now() + forMs;
  while (performance.now() < endsAtMs) await handOffMs(team, 20); // with 2, a peer misses the release, and waits for 30 seconds
}

/** From the end of the holder's work to the start of the waiter's. */
async function handOffMs({ members: [holder, waiter] }, pauseMs = nextPauseMs()) {
  await holder.call('hold', 'invoice:42');
  const startedAtMs = waiter.call('waitFor', 'invoice:42');
  await sleep(pauseMs);
  const endedAtMs = await holder.call('release');
  return (await startedAtMs) - endedAtMs;
}

async function commandsPerHandOff({ members }, waiters, port) {
  await members[0].call('hold', 'invoice:43');
  const done = members.map((member) => member.call('waitInCrowd', 'invoice:43', waiters));
  await sleep(300); // until all of them wait
  const stopCounting = await countCommands(port);
  await members[0].call('release');
  await Promise.all(done);
  return (await stopCounting()) / (PROCESSES * waiters);
}
