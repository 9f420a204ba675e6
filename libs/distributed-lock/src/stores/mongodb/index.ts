export { type DriverSession, isMongoose, MONGO_CODES, mongoCodeOf, type MongoConnection } from './driver.js';
export { FenceDocuments } from './fence-documents.js';
export { BOOT_TIMEOUT_MS, COMMANDS_AT_ONCE, MAJORITY, MongoServer } from './server.js';
export { mongodbIdempotencyStore, mongodbStore, type MongodbStoreOptions } from './stores.js';
export { storesInMongo } from './stores-at-url.js';
