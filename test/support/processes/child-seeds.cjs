// Gives each child process a seed of its own. With equal seeds, replicas would share owner ids, and back off in step.
const { ChildProcess } = require('node:child_process');
const crypto = require('node:crypto');

const { spawn } = ChildProcess.prototype;

/** Each child's seed is the next random value of this process. */
exports.seedChildren = () => {
  ChildProcess.prototype.spawn = function (options) {
    const others = options.envPairs.filter((pair) => !pair.startsWith('PROCESS_SEED='));
    const seed = `PROCESS_SEED=${process.pid}:${crypto.randomBytes(16).toString('hex')}`;
    return spawn.call(this, { ...options, envPairs: [...others, seed] });
  };
};

/** Undefined unless the parent has drawn it for this process. An inherited seed could reach several processes. */
exports.ownSeed = () => {
  const [parent, seed] = process.env.PROCESS_SEED?.split(':') ?? [];
  return Number(parent) === process.ppid ? seed : undefined;
};
