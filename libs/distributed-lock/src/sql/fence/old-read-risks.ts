// The set-ups in which a lock's owner may read old rows, and their advice. The boot warns of them, and `doctor` notes
// them. Neither fails, because no sign proves harm: a standby may be synchronous, and a proxy may use only one node.

import type { OwnSession, SqlDatabase } from '../connections/connection.js';
import {
  type Risk,
  type RiskySetting,
  riskySettings,
  type SettingsScope,
} from '../connections/server-settings.js';
import { type NewConnections, reachesSeveralServers } from '../connections/several-servers.js';

const PAGE = 'node_modules/nestjs-distributed-lock/docs/reference/clusters.md';

const LAGS = "A lock's owner can then read an old row on a server that lags, and overwrite a newer one.";
const KEEPS_SNAPSHOTS =
  "A pooled connection of your application then keeps its snapshot, so a lock's owner can read an old row and overwrite a newer one.";
const SEVERAL_WRITERS =
  'Several nodes can then accept writes. A row lock holds on one node only, so a stale owner can commit on another node.';

const SEVERAL_SERVERS: Risk = {
  sign: 'leads to several servers, as behind a proxy that sends reads to a standby',
  consequence: LAGS,
  fix: `Send all statements to the primary. In Pgpool-II, set load_balance_mode = off. See ${PAGE}.`,
};

const MYSQL_SETTINGS: readonly RiskySetting[] = [
  {
    name: 'autocommit',
    isRisky: (value) => value === 'OFF',
    consequence: KEEPS_SNAPSHOTS,
    fix: 'Set autocommit = 1.',
  },
  {
    name: 'completion_type',
    isRisky: (value) => value === 'CHAIN',
    consequence: KEEPS_SNAPSHOTS,
    fix: 'Set completion_type = NO_CHAIN.',
  },
  {
    name: 'wsrep_on',
    isRisky: (value) => value === 'ON',
    consequence: SEVERAL_WRITERS,
    fix:
      'Send the connections of all replicas to one node of Galera, and let your proxy close them when it changes that node. ' +
      `The library cannot check that, so this message stays. See ${PAGE}#galera.`,
  },
  {
    name: 'wsrep_sync_wait',
    dependsOn: 'wsrep_on',
    // It is a bit mask, whose lowest bit makes reads wait for the other nodes' writes.
    isRisky: (value, settings) => settings['wsrep_on'] === 'ON' && Number(value) % 2 === 0,
    consequence: LAGS,
    fix: 'Set wsrep_sync_wait = 1.',
  },
  {
    name: 'group_replication_single_primary_mode',
    isRisky: (value) => value === 'OFF',
    consequence: SEVERAL_WRITERS,
    fix: 'Set group_replication_single_primary_mode = ON.',
  },
];

export interface RiskSearch {
  readonly session: Pick<OwnSession, 'query' | 'connection'>;
  readonly scope: SettingsScope;
  readonly newConnections: NewConnections;
}

/** Never rejects. */
export async function oldReadRisks(
  database: SqlDatabase,
  { session, scope, newConnections }: RiskSearch,
): Promise<readonly Risk[]> {
  const { dialect } = database;
  const settings = await riskySettings(session, dialect, scope, dialect === 'mysql' ? MYSQL_SETTINGS : []);
  const hasSeveralServers = await reachesSeveralServers(database, session, newConnections);
  return hasSeveralServers ? [SEVERAL_SERVERS, ...settings] : settings;
}
