export { explainCustomDriver } from './custom-driver.js';
export { dataSourceOf, dialectOf, placeOf, realDataSource, requirePrimaryReads } from './data-source.js';
export { MethodLayer, override } from './overrides.js';
export { poolLoadOf } from './pool-load.js';
export { databaseOf, requireSharedDatabase } from './sql-database.js';
export { noTurns, SqliteConnection, type Turns } from './sqlite-connection.js';
