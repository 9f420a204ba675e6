// The set-ups in which a lock's owner may read old rows, and their advice. `OldReadCheck` decides what the boot does about
// them, and `doctor` notes them.

import type { OwnSession, SqlDatabase } from '../connections/connection.js';
import {
  type Risk,
  type RiskySetting,
  riskySettings,
  type SettingsScope,
} from '../connections/server-settings.js';
import { type NewConnections, searchServers } from '../connections/several-servers.js';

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

/** With these, a pooled connection stays in a transaction. */
const SESSION_SETTINGS: readonly RiskySetting[] = [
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
];

/** `wsrep_on` cannot tell, because a session can turn it off. */
const isGalera = (provider: string | undefined): boolean => Boolean(provider) && provider !== 'none';

const MYSQL_SETTINGS: readonly RiskySetting[] = [
  ...SESSION_SETTINGS,
  {
    name: 'wsrep_provider',
    isRisky: isGalera,
    consequence: SEVERAL_WRITERS,
    fix:
      'Send the connections of all replicas to one node of Galera, and let your proxy close them when it changes that node. ' +
      `The library cannot check that, so this message stays. See ${PAGE}#galera.`,
  },
  {
    name: 'wsrep_sync_wait',
    dependsOn: 'wsrep_provider',
    // It is a bit mask, whose lowest bit makes reads wait for the other nodes' writes.
    isRisky: (value, settings) => isGalera(settings['wsrep_provider']) && Number(value) % 2 === 0,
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

export interface OldReadRisk extends Risk {
  /** Set if the sign shows that this connection's own statements are affected, and not only that they may be. */
  readonly proof?: 'servers' | 'session';
}

/** Never rejects. */
export async function oldReadRisks(
  database: SqlDatabase,
  { session, scope, newConnections }: RiskSearch,
): Promise<readonly OldReadRisk[]> {
  const { dialect } = database;
  const settings = await riskySettings(session, dialect, scope, dialect === 'mysql' ? MYSQL_SETTINGS : []);
  const risks = settings.map((risk): OldReadRisk =>
    SESSION_SETTINGS.some(({ fix }) => fix === risk.fix) ? { ...risk, proof: 'session' } : risk,
  );
  const servers = await searchServers(database, session, newConnections);
  if (servers === 'one') return risks;
  return [
    servers === 'several-in-one-connection' ? { ...SEVERAL_SERVERS, proof: 'servers' } : SEVERAL_SERVERS,
    ...risks,
  ];
}
