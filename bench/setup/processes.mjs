// Starts programs on a CPU of their own, and ends them with the benchmark, however that ends.
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { existsSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { availableParallelism } from 'node:os';

const CHILD = new URL('./child.mjs', import.meta.url).pathname;
/** See proc_pid_stat(5): ppid, then utime, stime, cutime and cstime. */
const PARENT_FIELD = 1;
const CPU_FIELDS = [11, 12, 13, 14];
export const TICK_MS = 10;

/** Servers run on the first CPU that we may use, and what is measured on the last. Null: the system decides. */
export const CPUS = findCpus();

const running = new Set();
process.on('exit', () => running.forEach((child) => child.kill('SIGKILL')));
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => process.exit(130));

export function spawnOn(cpu, program, args, options) {
  const [file, ...rest] = cpu === null ? [program, ...args] : ['taskset', '-c', cpu, program, ...args];
  const child = spawn(file, rest, options);
  running.add(child);
  child.once('exit', () => running.delete(child));
  return child;
}

/**
 * Runs `contender(name, ...args)` of a measurement's file for each name, in a process of its own. What it returns can be
 * called from here: `call('nameOfTheFunction', …)`.
 */
export function startContenders(file, names, ...args) {
  return Promise.all(names.map((name) => startProcess(CPUS?.client ?? null, file, name, ...args)));
}

/** Moves all threads of a process to the CPU of the contenders, or lets them use that of the servers too. @param {number} pid @param {boolean} isPinned @returns {void} */
export function setPinned(pid, isPinned) {
  if (!CPUS) return;
  const cpus = isPinned ? CPUS.client : `${CPUS.server},${CPUS.client}`;
  execFileSync('taskset', ['--all-tasks', '--cpu-list', '--pid', cpus, String(pid)]);
}

export async function stop(...started) {
  for (const each of started) await each.stop();
}

export function startProcess(cpu, file, ...args) {
  return startProcessWith({ cpu }, file, ...args);
}

/** @param {{ cpu: string | null, nodeFlags?: string[], env?: Record<string, string | undefined> }} options */
export async function startProcessWith({ cpu, nodeFlags = [], env }, file, ...args) {
  // A process that waits for its turn looks idle to V8's memory reducer, which would shrink its heap.
  const flags = ['--expose-gc', '--no-warnings', '--no-memory-reducer', ...nodeFlags];
  const child = spawnOn(cpu, process.execPath, [...flags, CHILD, file, JSON.stringify(args)], {
    env: { ...process.env, ...env },
    stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
  });
  const calls = new Map();
  let lastId = 0;
  child.on('message', ({ id, result, error }) => {
    const { resolve, reject } = calls.get(id);
    calls.delete(id);
    if (error === undefined) resolve(result);
    else reject(new Error(`${args[0]}: ${error}`));
  });
  child.once('exit', () => calls.forEach(({ reject }) => reject(new Error(`${args[0]} ended too early.`))));
  const call = (name, ...given) =>
    new Promise((resolve, reject) => {
      calls.set((lastId += 1), { resolve, reject });
      if (name !== null) child.send({ id: lastId, name, given });
    });
  const ready = call(null); // the first message says that it is ready
  await ready;
  return { name: args[0], pid: child.pid, call, stop: () => child.kill('SIGKILL') };
}

/** The CPU time of a process and its children, running or ended. It is NaN except on Linux. @param {number} pid @returns {number} */
export function cpuMsOf(pid) {
  if (!existsSync('/proc/self/stat')) return NaN;
  let ticks = 0;
  for (const fields of familyOf(pid).map(statOf)) for (const field of CPU_FIELDS) ticks += fields[field] ?? 0;
  return ticks * TICK_MS;
}

/** Limits the heap of a process and of its later children. It needs `prlimit` of Linux. @param {number} pid @param {number} bytes @returns {void} */
export function limitMemory(pid, bytes) {
  const owner = statSync(`/proc/${pid}`);
  execFileSync('prlimit', [`--pid=${pid}`, `--data=${bytes}`], { uid: owner.uid, gid: owner.gid });
}

/** The most resident bytes that a process or one of its children has had. @param {number} pid @returns {number} */
export function peakMemoryOf(pid) {
  const peakOf = (id) => Number(/VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${id}/status`, 'utf8'))?.[1]);
  return 1_024 * Math.max(...familyOf(pid).map((id) => unlessEnded(() => peakOf(id)) || 0));
}

/** Lets {@link peakMemoryOf} begin again. See proc_pid_clear_refs(5). @param {number} pid @returns {void} */
export function resetPeakMemory(pid) {
  for (const id of familyOf(pid)) unlessEnded(() => writeFileSync(`/proc/${id}/clear_refs`, '5'));
}

/** @param {number} pid @returns {string[]} the ids of a process and its children */
function familyOf(pid) {
  return readdirSync('/proc').filter(
    (id) => Number(id) === pid || (Number(id) && statOf(id)[PARENT_FIELD] === pid),
  );
}

/** @template T @param {() => T} access @returns {T | undefined} */
function unlessEnded(access) {
  try {
    return access();
  } catch (error) {
    if (error.code !== 'ENOENT' && error.code !== 'ESRCH') throw error;
    return undefined;
  }
}

/** @param {string} pid @returns {number[]} the fields after the program's name; none if the process has ended */
function statOf(pid) {
  try {
    return readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ').at(-1).split(' ').map(Number);
  } catch {
    return [];
  }
}

function findCpus() {
  if (availableParallelism() < 2 || spawnSync('taskset', ['--version']).status !== 0) return null;
  const [, list] = /Cpus_allowed_list:\s*(\S+)/.exec(readFileSync('/proc/self/status', 'utf8'));
  const numbers = list.split(/[,-]/);
  return { server: numbers.at(0), client: numbers.at(-1) };
}
