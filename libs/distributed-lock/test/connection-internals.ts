// Internal names for the specs that test our own connections on real servers.

export { sqlOf } from '../src/orm/adapter.js';
export { OwnConnections, sqlDatabase } from '../src/sql/index.js';
export { PoolerSession } from '../src/sql/connections/pooler-session.js';
