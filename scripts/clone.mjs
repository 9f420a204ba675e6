// What each script needs to work in this clone: its folders, npm, and a lock against the other scripts.
import { spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

export const REPOSITORY = dirname(import.meta.dirname ?? '');
export const CACHE = join(REPOSITORY, '.cache');
const OLDEST_NODE = 26;

/** @typedef {(line: string) => void} Say */

/** Chatter goes to standard error: standard output belongs to the program that is run. @type {Say} */
export const say = (line) => void process.stderr.write(`${line}\n`);

export function requireNode() {
  if (parseInt(process.versions.node) >= OLDEST_NODE) return;
  say(`This needs Node ${OLDEST_NODE} or later, and this is ${process.versions.node}.`);
  process.exit(1);
}

/** @param {string} file */
export const readIfThere = (file) => (existsSync(file) ? readFileSync(file, 'utf8') : '');

/**
 * Runs `work` while no other process of this clone does the same: two demos that are started together build once.
 *
 * @param {string} name
 * @param {() => void} work
 */
export function alone(name, work) {
  mkdirSync(CACHE, { recursive: true });
  const lock = join(CACHE, `${name}.lock`);
  for (let tries = 0; !taken(lock); tries += 1) {
    if (tries === 1) say(`Waiting for the ${name} of another command in this clone`);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 100);
  }
  process.once('exit', () => rmSync(lock, { force: true }));
  try {
    work();
  } finally {
    rmSync(lock, { force: true });
  }
}

/** @param {string} lock */
function taken(lock) {
  try {
    writeFileSync(lock, String(process.pid), { flag: 'wx' });
    return true;
  } catch (error) {
    if (/** @type {NodeJS.ErrnoException} */ (error).code !== 'EEXIST') throw error;
    if (!isAlive(Number(readIfThere(lock)))) rmSync(lock, { force: true });
    return false;
  }
}

/** @param {number} pid 0 while its owner is still writing it */
function isAlive(pid) {
  if (pid === 0) return true;
  try {
    process.kill(pid, 0);
    return true;
  } catch (error) {
    return /** @type {NodeJS.ErrnoException} */ (error).code === 'EPERM';
  }
}

/**
 * The program and the arguments that run npm without a shell. On Windows, `npm` is a batch file, which needs one. So this prefers
 * the script of the npm that runs us, and then the one that Windows installs beside Node.
 *
 * @param {readonly string[]} args
 * @returns {[string, string[]]}
 */
export function npmCommand(args) {
  const besideNode = join(dirname(process.execPath), 'node_modules/npm/bin/npm-cli.js');
  const script = [process.env['npm_execpath'], besideNode].find(
    (path) => path?.endsWith('.js') && existsSync(path),
  );
  return script ? [process.execPath, [script, ...args]] : ['npm', [...args]];
}

/**
 * Runs npm. Its output is chatter, too.
 *
 * @param {readonly string[]} args
 */
export function npm(args, cwd = REPOSITORY) {
  const ended = spawnSync(...npmCommand(args), { cwd, stdio: ['ignore', 2, 2] });
  if (ended.error) throw ended.error;
  if (ended.status === 0) return;
  say(`npm ${args.join(' ')} failed.`);
  process.exit(ended.status ?? 1);
}
