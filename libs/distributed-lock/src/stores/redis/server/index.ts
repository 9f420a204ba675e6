export { RedisProcessRegistry } from './process-registry.js';
export {
  checkServer,
  linksToMasters,
  readInfo,
  reportsEviction,
  requireAccepted,
  requireUsable,
  touchKey,
  type ServerInfo,
} from './boot-check.js';
export { keyPrefixRule, redisKeys, releaseChannel, spreadTags, tagBeside } from './keys.js';
export {
  connectToServer,
  connectTo,
  messageOf,
  type RedisAccess,
  type RedisAddress,
  type RedisClient,
  type RedisConnection,
  type RedisPipeline,
  type RedisTarget,
} from './connection.js';
export { ReleaseWatch } from './release-watch.js';
export { script, responsesIn, ScriptBatches, ScriptRunner, wholeMs, type RedisScript } from './scripts.js';
export { ALLOW_EVICTION_RULE, PLACE_RULES } from './client-options.js';
