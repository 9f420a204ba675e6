// Private servers with few connections, and the ways in which each can make statements wait.
import { startPostgres } from '../../../support/servers/index.js';
import { startMariaDbWith } from '../../../support/servers/mariadb-server.js';
import { startMySqlWith } from '../../../support/servers/mysql-server.js';

export interface Stall {
  readonly prepare?: readonly string[];
  readonly begin: readonly string[];
  readonly end: readonly string[];
}

const MAX_CONNECTIONS = '--max_connections=50';
const OWN_TABLES = ['lock_lease', 'lock_fence', 'idempotency_record'];
const HOUR_MS = 3_600_000;

const standbys = (names: string) => [
  `ALTER SYSTEM SET synchronous_standby_names = '${names}'`,
  'SELECT pg_reload_conf()',
];

const ON_POSTGRES = {
  'locked tables': { begin: [`BEGIN; LOCK ${OWN_TABLES.join()}`], end: ['COMMIT'] },
  'an absent standby': { begin: standbys('absent'), end: standbys('') },
  'slow statements': {
    prepare: [
      'CREATE TABLE slowness (id int)',
      `CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN WHILE EXISTS (SELECT FROM slowness) LOOP PERFORM pg_sleep(0.5); END LOOP; RETURN NULL; END'`,
      ...OWN_TABLES.map(
        (table) => `CREATE TRIGGER stall BEFORE INSERT OR UPDATE ON ${table} EXECUTE FUNCTION stall()`,
      ),
    ],
    begin: ['INSERT INTO slowness VALUES (1)'],
    end: ['DELETE FROM slowness'],
  },
};

const onMysql = (semiSync: string) => ({
  'the locks of mysqldump': {
    begin: [
      `LOCK TABLES ${['loan', 'instalment', ...OWN_TABLES].map((table) => `${table} READ LOCAL`).join()}`,
    ],
    end: ['UNLOCK TABLES'],
  },
  'a global read lock': { begin: ['FLUSH TABLES WITH READ LOCK'], end: ['UNLOCK TABLES'] },
  'an absent standby': {
    begin: [`SET GLOBAL ${semiSync}_timeout = ${HOUR_MS}`, `SET GLOBAL ${semiSync}_enabled = ON`],
    end: [`SET GLOBAL ${semiSync}_enabled = OFF`],
  },
  'slow statements': {
    prepare: OWN_TABLES.map(
      (table) => `CREATE TRIGGER stall_${table} BEFORE INSERT ON ${table} FOR EACH ROW
        WHILE IS_USED_LOCK('slowness') DO DO SLEEP(0.5); END WHILE`,
    ),
    begin: ["DO GET_LOCK('slowness', 0)"],
    end: ["DO RELEASE_LOCK('slowness')"],
  },
});

export const SERVERS = {
  postgres: { start: () => startPostgres({ more: [MAX_CONNECTIONS] }), stalls: ON_POSTGRES },
  mysql: {
    start: () => startMySqlWith([MAX_CONNECTIONS, '--sync-binlog=0', '--plugin-load-add=semisync_source.so']),
    stalls: onMysql('rpl_semi_sync_source'),
  },
  mariadb: {
    start: () => startMariaDbWith(() => [MAX_CONNECTIONS, '--log-bin=binlog']),
    stalls: onMysql('rpl_semi_sync_master'),
  },
};
