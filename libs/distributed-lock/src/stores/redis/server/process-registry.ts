// Stores the status report of each process in Redis. The Redis and Redlock stores expose it as their `board`.

import {
  LockConfigInvalidError,
  type ProcessRegistry,
  type PostedReport,
  type ProcessReport,
} from '../../../core/index.js';
import { KEY_DENIED } from './boot-check.js';
import { messageOf, type RedisConnection } from './connection.js';
import { type RedisScript, script, ScriptRunner, wholeMs } from './scripts.js';

const MILLIS = `
  local time = redis.call('TIME')
  local now = time[1] * 1000 + math.floor(time[2] / 1000)
`;

/** KEYS: the registry. ARGV: process, text, retention in ms. */
const POST = script(`${MILLIS}
  local keepMs = tonumber(ARGV[3])
  redis.call('HSET', KEYS[1], ARGV[1], string.format('%.0f %.0f ', now, now + keepMs) .. ARGV[2])
  if redis.call('PTTL', KEYS[1]) < keepMs then redis.call('PEXPIRE', KEYS[1], ARGV[3]) end
  return 'posted'
`);

/** KEYS: the registry. Returns the age in ms and the text of each report, and removes expired ones. */
const READ = script(`${MILLIS}
  local replies, all = {}, redis.call('HGETALL', KEYS[1])
  for i = 1, #all, 2 do
    local postedAt, expiresAt, text = string.match(all[i + 1], '^(%d+) (%d+) (.*)$')
    if text and tonumber(expiresAt) > now then
      replies[#replies + 1] = string.format('%.0f', math.max(0, now - postedAt))
      replies[#replies + 1] = text
    else
      redis.call('HDEL', KEYS[1], all[i])
    end
  end
  return replies
`);

const READ_NOTE = script(`return redis.call('GET', KEYS[1]) or ''`);

/** KEYS: the note. ARGV: the expected text, the new text, retention in ms. */
const SWAP_NOTE = script(`
  if (redis.call('GET', KEYS[1]) or '') ~= ARGV[1] then return 'changed' end
  redis.call('SET', KEYS[1], ARGV[2], 'PX', ARGV[3])
  return 'written'
`);

/** One hash for all processes, `lock:processes`, which expires with its last report. Each note has a key of its own. */
export class RedisProcessRegistry implements ProcessRegistry {
  readonly #scripts: ScriptRunner;
  readonly #key: string;

  constructor(connection: RedisConnection, keyPrefix: string) {
    this.#scripts = new ScriptRunner(connection);
    this.#key = `${keyPrefix}processes`;
  }

  async post({ id, text, keepForMs }: ProcessReport, timeoutMs: number): Promise<void> {
    await this.#run(POST, this.#key, [id, text, wholeMs(keepForMs)], timeoutMs);
  }

  async read(timeoutMs: number): Promise<readonly PostedReport[]> {
    const replies = (await this.#run(READ, this.#key, [], timeoutMs)) as readonly unknown[];
    const reports: PostedReport[] = [];
    for (let i = 0; i < replies.length; i += 2)
      reports.push({ ageMs: Number(replies[i]), text: String(replies[i + 1]) });
    return reports;
  }

  async readNote(id: string, timeoutMs: number): Promise<string | null> {
    return String(await this.#run(READ_NOTE, this.#noteKey(id), [], timeoutMs)) || null;
  }

  async swapNote(
    { id, text, keepForMs }: ProcessReport,
    before: string | null,
    timeoutMs: number,
  ): Promise<boolean> {
    const response = await this.#run(
      SWAP_NOTE,
      this.#noteKey(id),
      [before ?? '', text, wholeMs(keepForMs)],
      timeoutMs,
    );
    return response === 'written';
  }

  /** @throws {LockConfigInvalidError} the user may lock, but has no access to these keys */
  #run(lua: RedisScript, key: string, args: readonly string[], timeoutMs: number): Promise<unknown> {
    return this.#scripts.run(lua, [key], args, timeoutMs).catch((cause: unknown) => {
      if (!KEY_DENIED.test(messageOf(cause))) throw cause;
      throw new LockConfigInvalidError(
        `The Redis user has no access to the keys in which processes publish their locks and jobs. Add ~${this.#key}* to its ACL.`,
        { cause },
      );
    });
  }

  #noteKey(id: string): string {
    return `${this.#key}:note:{${id}}`;
  }
}
