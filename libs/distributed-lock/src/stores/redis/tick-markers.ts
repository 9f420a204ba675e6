// Writes and reads the markers of scheduled ticks on Redis, several in one command. The Redis store calls it.

import { script, ScriptBatches, wholeMs, type RedisScript, type ScriptRunner } from './server/index.js';

/** KEYS: owner keys. ARGV: the TTL in ms of each. Returns `marked` or `taken` for each. */
const MARK = script(`
  local replies = {}
  for i, key in ipairs(KEYS) do
    replies[i] = redis.call('SET', key, '', 'PX', ARGV[i], 'NX') and 'marked' or 'taken'
  end
  return replies
`);

/** KEYS: owner keys. Returns `taken` or `free` for each. */
const ARE_TAKEN = script(`
  local replies = {}
  for i, key in ipairs(KEYS) do
    replies[i] = redis.call('EXISTS', key) == 1 and 'taken' or 'free'
  end
  return replies
`);

type Write = (script: RedisScript, keys: string[], args: string[], timeoutMs: number) => Promise<unknown>;

export class RedisTickMarkers {
  readonly #writes: ScriptBatches;
  readonly #reads: ScriptBatches;

  constructor(
    scripts: ScriptRunner,
    write: Write,
    private readonly isCluster: boolean,
  ) {
    this.#writes = new ScriptBatches(
      (keys, args, timeoutMs) => write(MARK, keys, args, timeoutMs),
      isCluster,
      undefined,
      false,
    );
    this.#reads = new ScriptBatches(
      (keys, args, timeoutMs) => scripts.run(ARE_TAKEN, keys, args, timeoutMs),
      isCluster,
      undefined,
      false,
    );
  }

  areTaken(ownerKeys: readonly string[], timeoutMs: number): Promise<boolean[]> {
    return Promise.all(
      ownerKeys.map((key) => this.#reads.submit(key, [], timeoutMs, (response) => response === 'taken')),
    );
  }

  async mark(
    markers: readonly (readonly [ownerKey: string, ttlMs: number])[],
    timeoutMs: number,
  ): Promise<boolean[]> {
    const writes: Promise<boolean>[] = [];
    for (const [key, ttlMs] of markers) {
      const write = this.#writes.submit(
        key,
        [wholeMs(ttlMs)],
        timeoutMs,
        (response) => response === 'marked',
      );
      writes.push(write);
      // A cluster needs one command per key anyway. In order, a crash leaves no gap that looks like a renamed job.
      if (this.isCluster) await write;
    }
    return Promise.all(writes);
  }
}
