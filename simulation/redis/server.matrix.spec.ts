import { Redis } from 'ioredis';

import { systemClock } from '../../libs/distributed-lock/src/core/index.js';
import {
  describeWithServers,
  startRedis,
  type RedisServer as RealServer,
} from '../../test/support/servers/index.js';
import { RedisServer } from './server.js';

/** Each uses what the ones before it have left. */
const SCRIPTS = [
  "return {redis.call('SET', KEYS[1], 'one', 'PX', ARGV[1], 'NX'), redis.call('SET', KEYS[1], 'two', 'PX', ARGV[1], 'NX')}",
  "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2]), redis.call('EXISTS', KEYS[1]), redis.call('EXISTS', KEYS[2])}",
  "return {redis.call('SET', KEYS[2], 2592000000, 'PX', 2592000000), redis.call('SET', KEYS[3], 'for ever')}",
  "return {redis.call('MGET', unpack(KEYS)), redis.call('MGET', KEYS[4], KEYS[1])}",
  "return {redis.call('PTTL', KEYS[3]), redis.call('PTTL', KEYS[4]), redis.call('PTTL', KEYS[1]) > ARGV[1] - 5000}",
  "return {redis.call('PEXPIRE', KEYS[3], ARGV[1]), redis.call('PEXPIRE', KEYS[4], ARGV[1]), redis.call('PTTL', KEYS[3]) <= tonumber(ARGV[1])}",
  "return {redis.call('TYPE', KEYS[1]), redis.call('TYPE', KEYS[4]).ok, redis.call('TYPE', KEYS[1]).ok == 'string'}",
  "return {redis.pcall('SET', KEYS[1], 'x', 'PX', 'soon').err, redis.pcall('PEXPIRE', KEYS[1], '1.5').err}",
  "local time = redis.call('TIME') return {#time, #time[1], math.abs(time[1] - ARGV[2]) < 60}",
  "return {redis.call('DEL', KEYS[1]), redis.call('DEL', KEYS[1]), redis.call('GET', KEYS[1]), redis.call('PUBLISH', KEYS[1], '')}",
  "return {string.format('%016.0f', '1798083816046000' + 1), 7 / 2, false, 'the end', nil, 'beyond the end'}",
  "return redis.call('PEXPIRE', KEYS[2], 'soon')",
];

describeWithServers(['redis'], 'the simulated Redis', () => {
  let server: RealServer;
  let client: Redis;

  beforeAll(async () => {
    server = await startRedis();
    client = new Redis(server.url);
  });

  afterAll(async () => {
    client.disconnect();
    await server.stop();
  });

  it('responds as a real server does', async () => {
    const simulated = new RedisServer(systemClock);
    const given = ['a', 'b', 'c', 'd', '60000', String(Math.floor(Date.now() / 1_000))];
    for (const script of SCRIPTS) {
      const real: unknown = await client.eval(script, 4, ...given).catch(beginningOf);
      expect([script, responseOf(() => simulated.eval(script, 4, ...given))]).toEqual([script, real]);
    }
    expect(responseOf(() => simulated.evalsha('0'.repeat(40), 0))).toBe(
      await client.evalsha('0'.repeat(40), 0).catch(beginningOf),
    );
  });
});

function responseOf(run: () => unknown): unknown {
  try {
    return run();
  } catch (error) {
    return beginningOf(error as Error);
  }
}

/** A real server also says where in the script it was. */
function beginningOf({ message }: Error): string {
  return message.split(/[ .]/).slice(0, 4).join(' ');
}
