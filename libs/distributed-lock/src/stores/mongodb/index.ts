export { type DriverSession, isMongoose, type MongoConnection } from './driver.js';
export { isTransient, MONGO_CODES, mongoCodeOf, provesRollback } from './errors.js';
export { FenceDocuments } from './fence-documents.js';
export { MarkerDocuments } from './marker-documents.js';
export { BOOT_TIMEOUT_MS, COMMANDS_AT_ONCE, MAJORITY, MongoServer } from './server.js';
export type { MarkerOwner, SessionEntry } from './session-list.js';
export { mongodbIdempotencyStore, mongodbStore, type MongodbStoreOptions } from './stores.js';
export { storesInMongo } from './stores-at-url.js';
export { abort, commit } from './transaction-commands.js';
