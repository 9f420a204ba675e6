// Where the servers' programs are. Plain JavaScript, because the fetch before the tests and the tests share it.
import { existsSync, readdirSync, realpathSync } from 'node:fs';
import { basename, delimiter, dirname, join } from 'node:path';
import { cacheFolder } from './cache-folder.mjs';

/**
 * Chromium is no server, and is found and fetched like one.
 *
 * @typedef {'redis' | 'valkey' | 'netty' | 'postgres' | 'mariadb' | 'mysql' | 'mysql-client' | 'mongodb' | 'etcd' | 'zookeeper' | 'consul' | 'rabbitmq' | 'chromium' | 'prometheus' | 'pgbouncer' | 'nats' | 'kcat' | 'nginx' | 'pgpool' | 'galera'} ServerKind
 */

/**
 * `folder` holds the programs; `libraries` are folders for LD_LIBRARY_PATH, empty when the system's own are enough; `jars`
 * are what a Java server consists of; `loader` starts programs that were built for another C library than the system's.
 *
 * @typedef {object} Binaries
 * @property {string} folder
 * @property {readonly string[]} libraries
 * @property {readonly string[]} [jars]
 * @property {string | undefined} [loader]
 */

/** @type {readonly ServerKind[]} */
export const SERVER_KINDS = [
  'redis',
  'valkey',
  'netty',
  'postgres',
  'mariadb',
  'mysql',
  'mysql-client',
  'mongodb',
  'etcd',
  'zookeeper',
  'consul',
  'rabbitmq',
  'chromium',
  'prometheus',
  'pgbouncer',
  'nats',
  'kcat',
  'nginx',
  'pgpool',
  'galera',
];

/**
 * @typedef {object} Server
 * @property {readonly string[]} programs
 * @property {string} [beside] what else it needs, as seen from the folder of its programs
 * @property {readonly string[]} [jars] of a server that a program of the system runs; only these are ever fetched
 * @property {readonly string[]} packages
 * @property {boolean} [fromCondaForge] the packages are those of conda-forge, because Debian has none
 * @property {string} [otherSuite] of Debian, that has the packages where the machine's own has not
 * @property {boolean} [ownLibraries] the packages of the other suite need its libraries, too, down to the C library
 * @property {string} [imposter] the program of another server, to which a link of this name may lead
 * @property {string} [versionFlag] if it is not `--version`
 * @property {string} [formula] of Homebrew, if the tests find what it installs
 * @property {string} advice
 */

/** Why a test that needs a server, a signal or a POSIX shell is skipped on Windows. */
export const NEEDS_WSL = 'on Windows, use WSL for the tests that need a server, a signal or bash';

/** What RabbitMQ is written in, as far as it needs it. */
const ERLANG = [
  ...['base', 'asn1', 'crypto', 'eldap', 'inets', 'mnesia', 'os-mon', 'public-key'],
  ...['runtime-tools', 'ssl', 'syntax-tools', 'tools', 'xmerl'],
];

/** @type {Record<ServerKind, Server>} */
const SERVERS = {
  redis: {
    programs: ['redis-server'],
    packages: ['redis-server', 'redis-tools'],
    formula: 'redis',
    advice:
      'no redis-server was found: install Redis 6.2 or later (Debian, Ubuntu: apt-get install redis-server)',
  },
  valkey: {
    programs: ['valkey-server'],
    packages: ['valkey-server', 'valkey-tools'],
    otherSuite: 'trixie',
    ownLibraries: true,
    formula: 'valkey',
    advice: 'no valkey-server was found: install it (Debian 13: apt-get install valkey-server)',
  },
  netty: {
    programs: ['java'],
    jars: [
      'buffer',
      'codec',
      'common',
      'handler',
      'resolver',
      'transport',
      'transport-native-epoll',
      'transport-native-unix-common',
    ].map((name) => `netty-${name}`),
    packages: ['libnetty-java'],
    advice:
      'no Netty was found, which ZooKeeper needs for TLS: install it (Debian, Ubuntu: apt-get install libnetty-java)',
  },
  postgres: {
    programs: ['initdb', 'postgres'],
    packages: ['postgresql'],
    formula: 'postgresql@17',
    advice:
      'no postgres and initdb were found: install PostgreSQL 14 or later (Debian, Ubuntu: apt-get install postgresql)',
  },
  mariadb: {
    programs: ['mariadbd'],
    packages: ['mariadb-server-core'],
    formula: 'mariadb',
    advice:
      'no mariadbd was found: install MariaDB 10.6 or later (Debian, Ubuntu: apt-get install mariadb-server)',
  },
  mysql: {
    programs: ['mysqld'],
    packages: ['mysql-server-core'],
    otherSuite: 'sid',
    ownLibraries: true,
    imposter: 'mariadbd',
    formula: 'mysql@8.4',
    advice: 'no mysqld of MySQL was found: install MySQL 8.0 or later (Debian unstable: mysql-server-core)',
  },
  'mysql-client': {
    programs: ['mysql'],
    packages: ['mysql-client=9.7.1'],
    fromCondaForge: true,
    imposter: 'mariadb',
    advice:
      'no client of MySQL was found: install it, or install micromamba, with which npm run test:matrix fetches it from conda-forge',
  },
  mongodb: {
    programs: ['mongod', 'mongos'],
    packages: ['mongodb=8.3.7'],
    fromCondaForge: true,
    advice:
      'no mongod and mongos were found: install MongoDB, or install micromamba, with which npm run test:full fetches it from conda-forge',
  },
  etcd: {
    programs: ['etcd'],
    packages: ['etcd-server'],
    formula: 'etcd',
    advice: 'no etcd was found: install etcd 3.4 or later (Debian, Ubuntu: apt-get install etcd-server)',
  },
  zookeeper: {
    programs: ['java'],
    jars: ['zookeeper', 'zookeeper-jute', 'slf4j-api', 'slf4j-simple', 'metrics-core', 'snappy-java'],
    packages: ['libzookeeper-java', 'libslf4j-java', 'libdropwizard-metrics-java', 'libsnappy-java'],
    advice:
      'no ZooKeeper was found: install Java 11 or later and ZooKeeper 3.5 or later ' +
      '(Debian, Ubuntu: apt-get install default-jre-headless libzookeeper-java libslf4j-java)',
  },
  consul: {
    programs: ['consul'],
    packages: ['consul=1.7.3'], // the newest there. No supported release of Debian has Consul
    fromCondaForge: true,
    advice:
      'no consul was found: install Consul, or install micromamba, with which npm run test:matrix fetches it from conda-forge',
  },
  rabbitmq: {
    programs: ['erlexec'],
    beside: '../../../rabbitmq/lib',
    packages: ['rabbitmq-server', ...ERLANG.map((name) => `erlang-${name}`)],
    advice:
      'no RabbitMQ was found: install RabbitMQ 3.10 or later (Debian, Ubuntu: apt-get install rabbitmq-server)',
  },
  chromium: {
    programs: ['chromium'],
    beside: 'chrome_crashpad_handler', // the one on the PATH is a script that knows only the place where it is installed
    packages: ['chromium', 'chromium-common', 'fontconfig-config', 'fonts-dejavu-core'],
    advice: 'no Chromium was found: install it (Debian: apt-get install chromium)',
  },
  prometheus: {
    programs: ['prometheus'],
    packages: ['prometheus'],
    formula: 'prometheus',
    advice: 'no prometheus was found: install it (Debian, Ubuntu: apt-get install prometheus)',
  },
  nats: {
    programs: ['nats-server'],
    packages: ['nats-server'],
    formula: 'nats-server',
    advice: 'no nats-server was found: install it (Debian, Ubuntu: apt-get install nats-server)',
  },
  kcat: {
    programs: ['kcat'],
    packages: ['kcat'],
    versionFlag: '-V',
    formula: 'kcat',
    advice: 'no kcat was found: install it (Debian, Ubuntu: apt-get install kcat)',
  },
  nginx: {
    programs: ['nginx'],
    packages: ['nginx'],
    versionFlag: '-v',
    formula: 'nginx',
    advice: 'no nginx was found: install it (Debian, Ubuntu: apt-get install nginx)',
  },
  pgbouncer: {
    programs: ['pgbouncer'],
    packages: ['pgbouncer'],
    formula: 'pgbouncer',
    advice: 'no pgbouncer was found: install it (Debian, Ubuntu: apt-get install pgbouncer)',
  },
  pgpool: {
    programs: ['pgpool'],
    packages: ['pgpool2'],
    advice: 'no pgpool was found: install Pgpool-II (Debian, Ubuntu: apt-get install pgpool2)',
  },
  galera: {
    programs: ['mariadbd'],
    beside: '../lib/galera/libgalera_smm.so',
    packages: ['mariadb-server-core', 'galera-4'],
    advice: 'no MariaDB with Galera was found: install both (Debian, Ubuntu: apt-get install mariadb-server)',
  },
};

/** Where systems keep servers that are not on the PATH of every user. */
const SERVER_FOLDERS = ['/usr/sbin', '/usr/local/sbin', '/usr/libexec', '/usr/lib/chromium'];

const JAR_FOLDERS = ['/usr/share/java'];

/**
 * The programs of one kind of server: on PATH, where systems keep servers, or in the private cache; null when in none.
 * `SERVERS_FROM=cache` looks in the cache only. Windows has none, because the tests control their servers with signals.
 *
 * @param {ServerKind} kind
 * @returns {Binaries | null}
 */
export function locate(kind) {
  if (process.platform === 'win32') return null;
  const { jars } = SERVERS[kind];
  if (jars) return locateJava(kind, jars);
  const fromCache = process.env['SERVERS_FROM'] === 'cache';
  const system = fromCache ? undefined : systemFolders().find((folder) => hasPrograms(kind, folder));
  return system === undefined ? locateCached(kind) : { folder: system, libraries: [] };
}

/**
 * How to run one of the programs: its file, what comes before its own arguments, and what it needs in its environment.
 *
 * @param {Binaries} binaries
 * @param {string} program
 * @returns {{ readonly file: string, readonly before: readonly string[], readonly environment: NodeJS.ProcessEnv }}
 */
export function launch({ folder, libraries, loader }, program) {
  const file = join(folder, program);
  const path = libraries.join(':');
  if (loader) return { file: loader, before: ['--library-path', path, file], environment: {} };
  const environment =
    program === 'erlexec' ? erlangAt(folder) : program === 'chromium' ? fontsBeside(folder) : {};
  return {
    file,
    before: [],
    environment: path === '' ? environment : { ...environment, LD_LIBRARY_PATH: path },
  };
}

/**
 * What the script `erl` says, which knows only the place where it is installed.
 *
 * @param {string} folder
 */
const erlangAt = (folder) => ({
  ROOTDIR: dirname(dirname(folder)),
  BINDIR: folder,
  EMU: 'beam',
  PROGNAME: 'erl',
});

/**
 * A browser without fonts shows nothing. Those that were fetched with it are beside it.
 *
 * @param {string} folder
 */
function fontsBeside(folder) {
  const root = join(folder, '../../..');
  return root === '/'
    ? {}
    : { FONTCONFIG_PATH: join(root, 'etc/fonts'), XDG_DATA_HOME: join(root, 'usr/share') };
}

/**
 * One sentence for whoever reads that a test was skipped.
 *
 * @param {ServerKind} kind
 * @param {NodeJS.Platform} [platform]
 */
export function adviceFor(kind, platform = process.platform) {
  const { advice, formula, programs } = SERVERS[kind];
  if (platform === 'win32') return NEEDS_WSL;
  if (platform !== 'darwin' || isFromCondaForge(kind)) return advice;
  return formula
    ? `no ${programs.join(' or ')} was found: install it with Homebrew (brew install ${formula})`
    : `the tests cannot use ${kind} from Homebrew: run them on Debian`;
}

/** @param {ServerKind} kind */
export const versionFlagOf = (kind) => SERVERS[kind].versionFlag ?? '--version';

/** @param {ServerKind} kind */
export const programsOf = (kind) => SERVERS[kind].programs;

/**
 * Whether it needs nothing but its packages and what the system has.
 *
 * @param {ServerKind} kind
 */
export const isComplete = (kind) => SERVERS[kind].jars !== undefined;

/**
 * The suite of Debian that has its packages, if the machine's own has not; undefined where they are the machine's own.
 *
 * @param {ServerKind} kind
 */
export const otherSuiteOf = (kind) => SERVERS[kind].otherSuite;

/** @param {ServerKind} kind */
export const needsOwnLibraries = (kind) => SERVERS[kind].ownLibraries === true;

/** @param {ServerKind} kind */
export const isFromCondaForge = (kind) => SERVERS[kind].fromCondaForge === true;

/** @param {ServerKind} kind */
export const packagesOf = (kind) => SERVERS[kind].packages;

/**
 * @param {ServerKind} kind
 * @param {readonly string[]} names
 * @returns {Binaries | null}
 */
function locateJava(kind, names) {
  const folder = systemFolders().find((each) => hasPrograms(kind, each));
  const fromCache = process.env['SERVERS_FROM'] === 'cache';
  const folders = [...(fromCache ? [] : JAR_FOLDERS), join(cacheFolder(), kind, 'usr/share/java')];
  const jars = folders.map((each) => names.map((name) => join(each, `${name}.jar`)));
  const found = jars.find((paths) => paths.every((path) => existsSync(path)));
  return folder === undefined || found === undefined ? null : { folder, libraries: [], jars: found };
}

/** @param {ServerKind} kind */
function locateCached(kind) {
  const root = join(cacheFolder(), kind);
  const folders = [
    join(root, 'bin'),
    join(root, 'usr/bin'),
    join(root, 'usr/sbin'),
    join(root, 'usr/lib/chromium'),
    ...postgresFolders(root),
    ...erlangFolders(root),
  ];
  const folder = folders.find((each) => hasPrograms(kind, each));
  if (folder === undefined) return null;
  const libraries = libraryFolders(root);
  return { folder, libraries, loader: libraries.map(loaderIn).find((found) => found !== undefined) };
}

/** @returns {string[]} */
function systemFolders() {
  const path = (process.env['PATH'] ?? '').split(delimiter).filter((folder) => folder !== '');
  return [...path, ...SERVER_FOLDERS, ...postgresFolders('/'), ...erlangFolders('/'), ...homebrewFolders()];
}

/** Homebrew does not put a formula with a version, such as that of PostgreSQL, on the PATH. */
function homebrewFolders() {
  const prefix =
    process.env['HOMEBREW_PREFIX'] ?? (process.arch === 'arm64' ? '/opt/homebrew' : '/usr/local');
  return Object.values(SERVERS).flatMap(({ formula }) =>
    formula ? join(prefix, 'opt', formula, 'bin') : [],
  );
}

/**
 * Newest version first.
 *
 * @param {string} root
 */
function postgresFolders(root) {
  const versions = join(root, 'usr/lib/postgresql');
  return entries(versions)
    .sort((a, b) => Number(b) - Number(a))
    .map((version) => join(versions, version, 'bin'));
}

/** @param {string} root */
function erlangFolders(root) {
  const erlang = join(root, 'usr/lib/erlang');
  return entries(erlang)
    .filter((name) => name.startsWith('erts-'))
    .map((name) => join(erlang, name, 'bin'));
}

/**
 * PulseAudio, which Chromium needs to start, looks for half of itself only where it is installed.
 *
 * @param {string} root
 */
function libraryFolders(root) {
  return [join(root, 'usr/lib'), join(root, 'lib')]
    .flatMap((parent) =>
      entries(parent)
        .filter((name) => name.includes('-linux-'))
        .map((name) => join(parent, name)),
    )
    .flatMap((folder) => [folder, join(folder, 'pulseaudio')])
    .filter((folder) => existsSync(folder));
}

/** @param {string} libraries */
function loaderIn(libraries) {
  const name = entries(libraries).find((each) => /^ld-linux.*\.so\.\d+$/.test(each));
  return name && join(libraries, name);
}

/**
 * @param {ServerKind} kind
 * @param {string} folder
 */
function hasPrograms(kind, folder) {
  const { programs, beside = '.', imposter } = SERVERS[kind];
  if (!existsSync(join(folder, beside))) return false;
  const paths = programs.map((name) => join(folder, name));
  return paths.every((path) => existsSync(path) && basename(realpathSync(path)) !== imposter);
}

/** @param {string} folder */
const entries = (folder) => (existsSync(folder) ? readdirSync(folder) : []);
