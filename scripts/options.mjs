// node scripts/options.mjs [--write]: compares docs/options.md with the options in the code, or writes it.
import { readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import ts from 'typescript';

const REPOSITORY = dirname(import.meta.dirname);
export const OPTIONS_PAGE = join(REPOSITORY, 'docs/options.md');

/** Each heading with its option types. A shared option is described in the first section that has it. */
const SECTIONS = {
  '`DistributedLockModule.forRoot()`': ['DistributedLockOptions', 'StaticLockOptions'],
  '`forRoot({ store: { url } })`': ['StoreUrlOptions'],
  '`forRoot({ defaults })`': ['LockDefaults'],
  '`forRoot({ idempotency })`': ['IdempotencyModuleOptions'],
  '`forRoot({ idempotency: { defaults } })`': ['IdempotencyDefaults'],
  '`@Locked()`': ['LockedOptions'],
  '`withLock()`, `acquire()`, `tryAcquire()`': ['WithLockOptions'],
  '`@Idempotent()`': ['IdempotentOptions'],
  '`runOnce()`': ['RunOnceOptions'],
  '`transactional`': ['TransactionalOptions'],
  '`@Leading()`': ['LeaderOptions'],
  '`ScheduledJobs.oncePerTick()`': ['ScheduledJobOptions'],
  '`@AcceptFencingToken()`': ['AcceptFencingTokenOptions'],
  '`DistributedLockTypeOrmModule.forRoot()`, `guardDataSource()`': ['TypeOrmGuardOptions'],
  '`@FencedBy()`': ['FencedByOptions'],
  '`fencedTransaction()`': ['FencedTransactionOptions'],
  '`FencedDatabase`': ['FencedDatabaseOptions'],
  '`FencedDatabase.transaction()`': ['DatabaseTransactionOptions'],
  '`FencedTransactionalAdapter`': ['FencedTransactionalAdapterOptions'],
  '`@Transactional()` with that adapter': ['FencedTransactionalOptions'],
  '`readAndFence()`': ['ReadAndFenceOptions'],
  '`transition()`': ['TransitionOptions'],
  '`insertOnce()`': ['InsertOnceOptions'],
  '`withRowLock()`': ['RowLockOptions'],
  '`withAdvisoryLock()`': ['AdvisoryLockOptions'],
  '`claimBatch()`': ['BatchChoice'],
  '`leaseBatch()`': ['LeaseBatchOptions'],
  '`LockMetricsModule.forRoot()`': ['LockMetricsOptions'],
  '`LockHealthIndicator.check()`': ['LockHealthOptions'],
  '`LockDashboardModule.forRoot()`': ['LockDashboardOptions'],
  '`storesAt()`': ['StoresAtOptions'],
  '`redisStore()`': ['RedisStoreOptions'],
  '`redisIdempotencyStore()`': ['RedisIdempotencyStoreOptions'],
  '`redlockStore()`': ['RedlockStoreOptions'],
  '`sqlDatabase()`': ['SqlDatabaseOptions'],
  '`sqlStore()`': ['SqlStoreOptions'],
  '`sqlIdempotencyStore()`': ['SqlIdempotencyStoreOptions'],
  '`typeormStore()`': ['TypeOrmStoreOptions'],
  '`postgresAdvisoryStore()`': ['PostgresAdvisoryStoreOptions'],
  '`mysqlNamedLockStore()`': ['MysqlNamedLockStoreOptions'],
  '`typeormIdempotencyStore()`': ['TypeOrmIdempotencyStoreOptions'],
  '`etcdStore()`': ['EtcdStoreOptions'],
  '`zookeeperStore()`': ['ZooKeeperStoreOptions'],
  '`consulStore()`': ['ConsulStoreOptions'],
  '`memoryStore()`': ['MemoryStoreOptions'],
  '`memoryIdempotencyStore()`': ['MemoryIdempotencyStoreOptions'],
};

const HEAD = `# Options

Generated from the docstrings. Durations are in milliseconds. [Upgrading](upgrading.md#deprecated-names) lists the deprecated options.
`;

/** @returns {string} the page: a heading for each function, and a paragraph for each of its options */
export function optionsPage() {
  const { compilerOptions } = JSON.parse(readFileSync(join(REPOSITORY, 'tsconfig.json'), 'utf8'));
  const sources = Object.values(compilerOptions.paths).map(([source]) => join(REPOSITORY, source));
  const config = ts.getParsedCommandLineOfConfigFile(
    join(REPOSITORY, 'libs/distributed-lock/tsconfig.lib.json'),
    {},
    /** @type {ts.ParseConfigFileHost} */ (
      /** @type {unknown} */ ({ ...ts.sys, onUnRecoverableConfigFileDiagnostic: console.error })
    ),
  );
  const program = ts.createProgram(sources, config?.options ?? {});
  const checker = program.getTypeChecker();
  const exported = new Map(
    sources.flatMap((source) => {
      const module = checker.getSymbolAtLocation(
        /** @type {ts.SourceFile} */ (program.getSourceFile(source)),
      );
      return checker
        .getExportsOfModule(/** @type {ts.Symbol} */ (module))
        .map((symbol) => [symbol.name, symbol]);
    }),
  );
  /** @type {Map<string, string>} */
  const described = new Map();
  const sections = Object.entries(SECTIONS).map(([heading, names]) => {
    const options = names.flatMap((name) => optionsOf(checker, exported.get(name), name));
    return section(heading, options, described);
  });
  return HEAD + sections.join('');
}

/**
 * Describes the options that are new, and refers to earlier sections for the others.
 *
 * @param {string} heading
 * @param {{ option: string, text: string }[]} options
 * @param {Map<string, string>} described the heading of each entry so far; this section's are added
 */
function section(heading, options, described) {
  const entries = [];
  /** @type {Map<string, string[]>} */
  const shared = new Map();
  for (const { option, text } of options) {
    const entry = `- **\`${option}\`**: ${text}`;
    const earlier = described.get(entry);
    if (earlier) shared.set(earlier, [...(shared.get(earlier) ?? []), `\`${option}\``]);
    else {
      described.set(entry, heading);
      entries.push(entry);
    }
  }
  for (const [earlier, names] of shared) entries.push(`- ${names.join(', ')}: see ${earlier}.`);
  return `\n## ${heading}\n\n${entries.join('\n')}\n`;
}

/**
 * @param {ts.TypeChecker} checker
 * @param {ts.Symbol | undefined} symbol
 * @param {string} name
 */
function optionsOf(checker, symbol, name) {
  if (!symbol) throw new Error(`${name} is exported nowhere.`);
  const meant = symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;
  const type = checker.getDeclaredTypeOfSymbol(meant);
  /** @type {Map<string, string>} */
  const texts = new Map();
  for (const property of (type.isUnion() ? type.types : [type]).flatMap((part) => part.getProperties())) {
    if (property.getJsDocTags(checker).some((tag) => ['deprecated', 'internal'].includes(tag.name))) continue;
    const text = ts.displayPartsToString(property.getDocumentationComment(checker)).trim();
    if (!texts.get(property.name)) texts.set(property.name, text); // of several forms, one has the text
  }
  return [...texts].map(([option, text]) => {
    if (!text) throw new Error(`${name}.${option} has no description.`);
    return { option, text: text.replace(/\s*\n\s*(- )?/g, (_, item) => (item ? '\n  - ' : ' ')) };
  });
}

if (process.argv[1] === import.meta.filename) {
  const page = optionsPage();
  if (process.argv.includes('--write')) writeFileSync(OPTIONS_PAGE, page);
  else if (page !== readFileSync(OPTIONS_PAGE, 'utf8')) {
    console.error('The options have changed. To regenerate the page: node scripts/options.mjs --write');
    process.exitCode = 1;
  }
}
