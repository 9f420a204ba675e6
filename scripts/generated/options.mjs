// Makes docs/reference/options.md from the docstrings of the option types.
import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import ts from 'typescript';

const REPOSITORY = dirname(dirname(import.meta.dirname));

/**
 * Maps each heading of docs/reference/options.md to the option types that it documents. An option that several types share is
 * described in the first section that has it.
 */
const SECTIONS = {
  '`DistributedLockModule.forRoot()`': ['DistributedLockOptions', 'StaticLockOptions'],
  '`forRoot({ store: { url } })`': ['StoreUrl'],
  '`forRoot({ defaults })`': ['LockDefaults'],
  '`forRoot({ idempotency })`': ['IdempotencyModuleOptions'],
  '`forRoot({ idempotency: { defaults } })`': ['IdempotencyDefaults'],
  '`forRoot({ idempotentRoutes })`': ['IdempotentRoutesOptions'],
  '`@Locked()`': ['LockedOptions'],
  '`withLock()`, `acquire()`, `tryAcquire()`': ['WithLockOptions'],
  '`@Idempotent()`': ['IdempotentOptions'],
  '`runOnce()`': ['RunOnceOptions'],
  '`attempt.step()`': ['StepOptions'],
  '`attempt.transaction()`': ['AttemptTransactionOptions'],
  '`transactional`': ['TransactionalOptions'],
  '`@Leading()`': ['LeaderOptions'],
  '`ScheduledJobs.oncePerTick()`': ['ScheduledJobOptions'],
  '`@AcceptFencingToken()`': ['AcceptFencingTokenOptions'],
  '`DistributedLockTypeOrmModule.forRoot()`, `guardDataSource()`': ['TypeOrmGuardOptions'],
  '`@FencedBy()`': ['FencedByOptions'],
  '`fencedTransaction()`': ['FencedTransactionOptions'],
  '`FencedDatabase`': ['FencedDatabaseOptions'],
  '`FencedDatabase.transaction()`': ['DatabaseTransactionOptions'],
  '`FencedMongoDatabase`': ['FencedMongoDatabaseOptions'],
  '`readAndFence()`': ['ReadAndFenceOptions'],
  '`LockMetricsModule.forRoot()`': ['LockMetricsOptions'],
  '`LockHealthIndicator.check()`': ['LockHealthOptions'],
  '`storesAt()`': ['StoresAtOptions'],
  '`redisStore()`': ['RedisStoreOptions'],
  '`sqlStore()`': ['SqlStoreOptions'],
};

/** Functions that few applications call, or that a page of their own explains. This page only names their options. */
const ONLY_NAMED = {
  '## The dashboard\n\nSee [its page](../production/dashboard.md).': {
    '`LockDashboardModule.forRoot()`': ['LockDashboardOptions'],
  },
  '## The write trigger and the Mongoose plugin\n\nSee [the trigger](../fencing/write-trigger.md#options) and [the plugin](../fencing/mongoose.md#the-plugin).':
    {
      '`installWriteTrigger()`, `installWriteTriggerSql()`': ['WriteTriggerOptions'],
      '`fencedBy()`': ['FencedSchemaOptions'],
    },
  '## nestjs-cls\n\nSee [the recipe](../fencing/transactional.md).': {
    '`FencedTransactionalAdapter`': ['FencedTransactionalAdapterOptions'],
    '`@Transactional()` with that adapter': ['FencedTransactionalOptions'],
  },
  '## Other stores\n\nMost applications pass a [URL](../production/stores.md) instead of these factories.': {
    '`redisIdempotencyStore()`': ['RedisIdempotencyStoreOptions'],
    '`redlockStore()`': ['RedlockStoreOptions'],
    '`sqlDatabase()`': ['SqlDatabaseOptions'],
    '`sqlIdempotencyStore()`': ['SqlIdempotencyStoreOptions'],
    '`typeormStore()`': ['TypeOrmStoreOptions'],
    '`postgresAdvisoryStore()`': ['PostgresAdvisoryStoreOptions'],
    '`mysqlNamedLockStore()`': ['MysqlNamedLockStoreOptions'],
    '`typeormIdempotencyStore()`': ['TypeOrmIdempotencyStoreOptions'],
    '`mongodbStore()`, `mongodbIdempotencyStore()`': ['MongodbStoreOptions'],
    '`etcdStore()`': ['EtcdStoreOptions'],
    '`zookeeperStore()`': ['ZooKeeperStoreOptions'],
    '`consulStore()`': ['ConsulStoreOptions'],
    '`memoryStore()`': ['MemoryStoreOptions'],
    '`memoryIdempotencyStore()`': ['MemoryIdempotencyStoreOptions'],
  },
  '## Database primitives\n\nSee [their page](../reference/primitives.md).': {
    '`transition()`': ['TransitionOptions'],
    '`insertOnce()`': ['InsertOnceOptions'],
    '`withRowLock()`': ['RowLockOptions'],
    '`withAdvisoryLock()`': ['AdvisoryLockOptions'],
    '`claimBatch()`': ['BatchChoice'],
    '`leaseBatch()`': ['LeaseBatchOptions'],
  },
};

/** What a section must say besides the docstrings of its options. */
const INTRODUCTIONS = new Map([
  [
    '`withLock()`, `acquire()`, `tryAcquire()`',
    '`withLock()` also takes the `onBusy` of `@Locked()`. Its function gets only the timeout error.\n\n',
  ],
  [
    '`storesAt()`',
    '`storesAt(url, options)` creates the stores for [a lock outside Nest](../start/patterns.md#a-lock-outside-nest).\n\n',
  ],
]);

/** Options whose details warn of a silent loss of data, or define the default. The page shows their whole docstring. */
const SHOWN_WHOLE = ['caller', 'name', 'required'];

/** Options whose details are on another page. This page shows their first paragraph and default value, and links there. */
const DETAILS_AT = new Map([
  ['currentManager', 'docs/fencing/transactional.md'],
  ['fenceOnAcquire', 'docs/fencing/typeorm.md#several-databases-and-read-replicas'],
  ['finalErrors', 'docs/idempotency/routes.md#which-errors-are-replayed'],
  ['findLegacyRecords', 'docs/upgrading/index.md#stop-looking-for-legacy-records'],
  ['idleLimitMs', 'docs/fencing/transactions.md#idle-transactions'],
  ['onlyDelegates', 'docs/reference/errors.md#a-busy-lock-inside-another-call'],
  ['onUnknown', 'docs/payments/steps.md#when-the-outcome-is-unknown'],
  ['readBeforeLock', 'docs/fencing/early-reads.md#the-rule'],
  ['transactional', 'docs/fencing/transactions.md#exactly-once-processing'],
]);

/** Options that mean the same beside a store's URL and in its factory, although their docstrings differ. */
const DESCRIBED_ONCE = ['allowEviction', 'minReplicas', 'requirePersistence'];

const TYPE_FORMAT = ts.TypeFormatFlags.NoTruncation | ts.TypeFormatFlags.UseSingleQuotesForStringLiteralType;
const PRINTER = ts.createPrinter({ removeComments: true });

/** Unions that are hard to read, and what the page shows instead. */
const SHORTER_TYPES = /** @type {const} */ ([
  [/^'READ UNCOMMITTED' .*/, "'READ COMMITTED' | 'SERIALIZABLE' | …"],
  [/\{ totalCount: number \}.*/, 'Pool'],
]);

const HEAD = `# Options

Your editor shows each option's details. An option that ends in \`Ms\` takes a \`Duration\`: a number of milliseconds, or a string such as \`'30s'\` or \`'5000'\`. Its unit is \`ms\`, \`s\`, \`m\`, \`h\` or \`d\`. For a setting, write \`config.get<Duration>('LOCK_TTL')\` or \`process.env.LOCK_TTL as Duration\`. At run time, a flag also takes the strings \`'true'\`, \`'false'\`, \`'1'\` and \`'0'\`. An unknown option or an invalid value throws \`LOCK_CONFIG_INVALID\`.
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
  /** @param {string[]} names */
  const optionsIn = (names) => names.flatMap((name) => optionsOf(checker, exported.get(name), name));
  const sections = Object.entries(SECTIONS).map(([heading, names]) =>
    section(heading, optionsIn(names), described),
  );
  const lists = Object.entries(ONLY_NAMED).map(([head, functions]) => {
    const entries = Object.entries(functions).map(
      ([name, types]) =>
        `- ${name}: ${optionsIn(types)
          .map(({ option }) => inlineCode(option))
          .join(', ')}\n`,
    );
    return `\n${head}\n\n${entries.join('')}`;
  });
  return HEAD + sections.join('') + lists.join('');
}

/**
 * Renders one section of the page. An option that an earlier section has already described gets only a reference to
 * that section.
 *
 * @param {string} heading
 * @param {{ option: string, type: string, isRequired: boolean, text: string }[]} options
 * @param {Map<string, string>} described maps each entry so far to its section's heading; this section's entries are
 * added
 */
function section(heading, options, described) {
  const entries = [];
  /** @type {Map<string, string[]>} */
  const shared = new Map();
  for (const { option, type, isRequired, text } of options) {
    const shownType = SHORTER_TYPES.reduce((long, [pattern, short]) => long.replace(pattern, short), type);
    const isDuration = option.endsWith('Ms') && type === 'Duration';
    const notes = [!isDuration && inlineCode(shownType), isRequired && 'required'].filter(Boolean).join(', ');
    const entry = `- **\`${option}\`**${notes && ` (${notes})`}: ${text}`;
    const id = DESCRIBED_ONCE.includes(option) ? option : entry;
    const earlier = described.get(id);
    if (earlier) shared.set(earlier, [...(shared.get(earlier) ?? []), `\`${option}\``]);
    else {
      described.set(id, heading);
      entries.push(entry);
    }
  }
  for (const [earlier, names] of shared) entries.push(`- ${names.join(', ')}: see ${earlier}.`);
  return `\n## ${heading}\n\n${INTRODUCTIONS.get(heading) ?? ''}${entries.join('\n')}\n`;
}

/**
 * @param {ts.TypeChecker} checker
 * @param {ts.Symbol | undefined} symbol
 * @param {string} name
 */
function optionsOf(checker, symbol, name) {
  if (!symbol) throw new Error(`${name} is exported nowhere.`);
  const type = checker.getDeclaredTypeOfSymbol(resolved(checker, symbol));
  const forms = (type.isUnion() ? type.types : [type]).map((form) => form.getProperties());
  const properties = forms
    .flat()
    .filter((property) => !property.getJsDocTags(checker).some((tag) => tag.name === 'internal'));
  return [...new Set(properties.map((property) => property.name))].map((option) => {
    const variants = properties.filter((property) => property.name === option);
    // An option can occur in several members of a union type. Use the first docstring among them.
    const text = variants
      .map((property) => ts.displayPartsToString(property.getDocumentationComment(checker)).trim())
      .find(Boolean);
    if (!text) throw new Error(`${name}.${option} has no description.`);
    return {
      option,
      type: [...new Set(variants.flatMap((property) => alternativesOf(checker, property)))].join(' | '),
      isRequired:
        variants.length === forms.length && variants.every(({ flags }) => !(flags & ts.SymbolFlags.Optional)),
      text: render(shownParts(option, partsOf(text))),
    };
  });
}

/** @param {string} option @param {string[]} parts of its docstring @returns {string[]} */
function shownParts(option, parts) {
  const page = DETAILS_AT.get(option);
  const byDefault = /^- (`[^`]+`) \(default\)/m.exec(parts.join('\n'))?.[1];
  if (page) return [...parts.slice(0, 1), ...(byDefault ? [`Default ${byDefault}.`] : []), `See ${page}.`];
  return SHOWN_WHOLE.includes(option) ? parts : summaryOf(parts);
}

/** @param {string} docstring @returns {string[]} its paragraphs and list items, each on one line */
const partsOf = (docstring) =>
  docstring.split(/\n\s*\n|\n(?=\s*- )/).map((part) => part.trim().replace(/\s+/g, ' '));

/** @param {string} part @returns {boolean} whether it is a list item that describes one value of the option */
const isValue = (part) => /^- (?:`(?:'|true|false)|A function|Unset)/.test(part);

/** @param {string[]} parts @returns {string[]} the first paragraph, the list of values with its introduction, and the default */
function summaryOf([first = '', ...details]) {
  const kept = details.flatMap((part, i) => {
    const introducesValues = part.endsWith(':') && isValue(details[i + 1] ?? '');
    const continuesFirst = first.endsWith(':') && part.startsWith('- ');
    if (isValue(part) || introducesValues || continuesFirst) return [part];
    // The sentences after a default may limit it, so they stay.
    return /(?<=^|^- |\. )(?:Default|By default|The default is)\b.*/.exec(part)?.[0] ?? [];
  });
  return [first, ...kept];
}

/** @param {string[]} parts @returns {string} one entry of the page's list, in which the paths of pages are links */
function render(parts) {
  const listStart = parts.findIndex((part) => part.startsWith('- '));
  return parts
    .map((part, i) => (listStart >= 0 && i >= listStart ? `\n  - ${part.replace(/^- /, '')}` : ` ${part}`))
    .join('')
    .trim()
    .replace(/(?<![\w/`])docs\/([\w/-]+\.md)(#[\w-]+)?/g, '[$1](../$1$2)');
}

/**
 * @param {ts.TypeChecker} checker
 * @param {ts.Symbol} property
 * @returns {string[]}
 */
function alternativesOf(checker, property) {
  const declaration = property.declarations?.find(
    (node) => ts.isPropertySignature(node) || ts.isMethodSignature(node),
  );
  if (!declaration?.type || ts.isMethodSignature(declaration))
    return [
      checker.typeToString(
        checker.getNonNullableType(checker.getTypeOfSymbol(property)),
        undefined,
        TYPE_FORMAT,
      ),
    ];
  return spelledOut(checker, declaration.type).filter(
    (member) => member !== 'undefined' && member !== 'never',
  );
}

/**
 * The members of a union, as the source writes them. A type parameter is replaced by its constraint, and a short alias
 * by its definition, because their names tell a reader nothing.
 *
 * @param {ts.TypeChecker} checker
 * @param {ts.TypeNode} node
 * @returns {string[]}
 */
function spelledOut(checker, node) {
  if (ts.isUnionTypeNode(node)) return node.types.flatMap((member) => spelledOut(checker, member));
  const type = checker.getTypeFromTypeNode(node);
  if (type.isUnion() && type.types.every((part) => part.isLiteral()))
    return type.types.map((part) => checker.typeToString(part, undefined, TYPE_FORMAT));
  const definition = definitionOf(checker, node);
  if (definition) return spelledOut(checker, definition);
  const text = PRINTER.printNode(ts.EmitHint.Unspecified, node, node.getSourceFile());
  return [
    text
      .replace(/\breadonly (?=\w+\??:)/g, '')
      .replace(/;?\s+\}/g, ' }')
      .replace(/\s+/g, ' '),
  ];
}

/**
 * @param {ts.TypeChecker} checker
 * @param {ts.TypeNode} node
 * @returns {ts.TypeNode | undefined} the constraint of a type parameter, or the right side of one of our aliases for a union or a function
 */
function definitionOf(checker, node) {
  if (!ts.isTypeReferenceNode(node) || node.typeArguments) return undefined;
  const symbol = checker.getSymbolAtLocation(node.typeName);
  const [declaration] = (symbol && resolved(checker, symbol).declarations) ?? [];
  if (!declaration || declaration.getSourceFile().isDeclarationFile) return undefined;
  if (ts.isTypeParameterDeclaration(declaration)) return declaration.constraint;
  // The page's first paragraph explains `Duration`.
  if (!ts.isTypeAliasDeclaration(declaration) || declaration.name.text === 'Duration') return undefined;
  return ts.isUnionTypeNode(declaration.type) || ts.isFunctionTypeNode(declaration.type)
    ? declaration.type
    : undefined;
}

/** @param {ts.TypeChecker} checker @param {ts.Symbol} symbol may be an import or an export */
const resolved = (checker, symbol) =>
  symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;

/** @param {string} code may contain the backticks of a template literal */
const inlineCode = (code) => (code.includes('`') ? `\`\` ${code} \`\`` : `\`${code}\``);
