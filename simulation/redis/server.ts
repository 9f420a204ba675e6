import { createHash } from 'node:crypto';

import type { Clock } from '../../libs/distributed-lock/src/core/index.js';
import { runScript, type Reply } from './lua.js';

interface Entry {
  value: string;
  /** Infinity: never. */
  endsAtMs: number;
}

/**
 * A Redis server in this process, on a clock of your choice. It runs the scripts of `redisStore()`, and knows the commands that they use
 * for locks. `server.matrix.spec.ts` compares it with a real server.
 */
export class RedisServer {
  readonly #entries = new Map<string, Entry>();
  /** By their digests. */
  readonly #scripts = new Map<string, string>();

  constructor(private readonly clock: Clock) {}

  eval(script: string, numberOfKeys: number, ...given: readonly string[]): Reply {
    this.#scripts.set(createHash('sha1').update(script).digest('hex'), script);
    return this.#run(script, numberOfKeys, given);
  }

  evalsha(sha1: string, numberOfKeys: number, ...given: readonly string[]): Reply {
    const script = this.#scripts.get(sha1);
    if (script === undefined) throw new Error('NOSCRIPT No matching script. Please use EVAL.');
    return this.#run(script, numberOfKeys, given);
  }

  #run(script: string, numberOfKeys: number, given: readonly string[]): Reply {
    const [keys, args] = [given.slice(0, numberOfKeys), given.slice(numberOfKeys)];
    return runScript(script, keys, args, (command) => this.#call(command));
  }

  #call([name = '', key = '', ...args]: readonly string[]): Reply {
    const entry = this.#present(key);
    switch (name) {
      case 'TIME': {
        const micros = Math.floor(this.clock.wallMs() * 1_000);
        return [String(Math.floor(micros / 1e6)), String(micros % 1e6)];
      }
      case 'TYPE':
        return { ok: entry ? 'string' : 'none' };
      case 'EXISTS':
        return entry ? 1 : 0;
      case 'GET':
        return entry?.value ?? null;
      case 'MGET':
        return [key, ...args].map((each) => this.#present(each)?.value ?? null);
      case 'SET':
        return this.#set(key, args);
      case 'DEL':
        return this.#entries.delete(key) ? 1 : 0;
      case 'PTTL':
        if (!entry) return -2;
        return entry.endsAtMs === Infinity ? -1 : Math.ceil(entry.endsAtMs - this.clock.monotonicMs());
      case 'PEXPIRE':
        if (entry) entry.endsAtMs = this.#after(args[0]);
        return entry ? 1 : 0;
      case 'PUBLISH':
        return 0; // the simulated network notifies the waiters
      default:
        throw new Error(`ERR The simulated Redis does not know ${name}`);
    }
  }

  /** `SET key value [PX ms [NX]]` */
  #set(key: string, [value = '', px, ms, nx]: readonly string[]): Reply {
    if ((px ?? 'PX') !== 'PX' || (nx ?? 'NX') !== 'NX') throw new Error('ERR syntax error');
    const endsAtMs = px ? this.#after(ms) : Infinity;
    if (nx && this.#present(key)) return null;
    this.#entries.set(key, { value, endsAtMs });
    return { ok: 'OK' };
  }

  #after(ms = ''): number {
    if (!/^\d+$/.test(ms)) throw new Error('ERR value is not an integer or out of range');
    return this.clock.monotonicMs() + Number(ms);
  }

  #present(key: string): Entry | undefined {
    const entry = this.#entries.get(key);
    if (!entry || entry.endsAtMs > this.clock.monotonicMs()) return entry;
    this.#entries.delete(key);
    return undefined;
  }
}
