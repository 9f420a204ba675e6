export {
  mongodbIdempotencyStore,
  mongodbStore,
  type MongodbStoreOptions,
} from '../../stores/mongodb/index.js';
export { FencedMongoDatabase, type FencedMongoDatabaseOptions } from './fenced-mongo-database.js';
