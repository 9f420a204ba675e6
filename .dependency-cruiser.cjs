/**
 * Who may import whom. Run by `npm run imports`; test/architecture proves that each rule catches a planted violation.
 *
 * Words: an *adapter* is a folder that connects the core to something else (a store, Nest, TypeORM, a test runner).
 *
 * @type {import('dependency-cruiser').IConfiguration}
 */
const SRC = '^libs/distributed-lock/src';
const ADAPTER = `${SRC}/(stores/[^/]+|nest|orm|typeorm|metrics|health|dashboard|testing)/`;
const FOLDER = `${SRC}/(locks|inspection|idempotency|http-client|addresses|store-loader|cli|sql|stores/[^/]+|nest|orm|typeorm|metrics|health|dashboard|testing)/`;
/** One layer in two folders, which import each other's files. */
const CORE = `${SRC}/(locks|inspection)/`;
const SQL = `${SRC}/(sql|stores/sql|orm)/`;
const GUARD = `${SRC}/typeorm/guard/`;
const SPEC = '\\.spec\\.ts$';

module.exports = {
  forbidden: [
    {
      name: 'no-cycles',
      comment: 'Type-only cycles count as well: two files that need each other to be read are one file.',
      severity: 'error',
      from: {},
      to: { circular: true },
    },
    {
      name: 'nothing-unresolved',
      severity: 'error',
      from: { pathNot: '^test/vendure/replica\\.cjs$' }, // it runs in a project of its own
      to: { couldNotResolve: true, pathNot: '^(better-sqlite3|mysql)$' }, // the tests use libsql and an alias in their place
    },
    {
      name: 'locks-stand-alone',
      comment: 'The core, locks/, knows neither Nest, nor a driver, nor an adapter.',
      severity: 'error',
      from: { path: CORE, pathNot: SPEC },
      to: { pathNot: CORE, dependencyTypesNot: ['core'] },
    },
    {
      name: 'idempotency-stands-on-locks',
      comment: 'What adapters share. It knows the locks.',
      severity: 'error',
      from: { path: `${SRC}/idempotency/`, pathNot: SPEC },
      to: { pathNot: `${SRC}/(locks|idempotency)/`, dependencyTypesNot: ['core'] },
    },
    {
      name: 'the-core-meets-node-in-one-place',
      comment: 'So it also runs in the simulated world, which has a platform of its own.',
      severity: 'error',
      from: {
        path: `${SRC}/(locks|inspection|idempotency|stores/memory)/`,
        pathNot: [SPEC, `${SRC}/locks/platform\\.ts$`],
      },
      to: { dependencyTypes: ['core'] },
    },
    {
      name: 'the-http-client-stands-on-locks',
      comment: 'JSON over HTTP, which several stores share.',
      severity: 'error',
      from: { path: `${SRC}/http-client/`, pathNot: SPEC },
      to: { path: `${SRC}/`, pathNot: `${SRC}/(locks|http-client)/` },
    },
    {
      name: 'locks-specs-use-the-memory-store-only',
      severity: 'error',
      from: { path: `${SRC}/(locks|idempotency)/.*${SPEC}` },
      to: { path: `${SRC}/`, pathNot: [`${SRC}/$1/`, `${SRC}/(locks|stores/memory)/index\\.ts$`] },
    },
    {
      name: 'adapters-do-not-meet',
      comment: 'An application that uses one adapter must not load another.',
      severity: 'error',
      from: { path: ADAPTER, pathNot: [SPEC, `${SRC}/(orm|testing|metrics|dashboard|typeorm)/`] },
      to: { path: ADAPTER, pathNot: [`${SRC}/$1/`] },
    },
    {
      name: 'metrics-and-page-stand-on-nest',
      severity: 'error',
      from: { path: `${SRC}/(metrics|dashboard)/`, pathNot: SPEC },
      to: { path: ADAPTER, pathNot: [`${SRC}/$1/`, `${SRC}/nest/index\\.ts$`] },
    },
    {
      name: 'testing-holds-a-nest-module-on-memory',
      severity: 'error',
      from: { path: `${SRC}/testing/`, pathNot: SPEC },
      to: { path: ADAPTER, pathNot: `${SRC}/(testing/|(nest|stores/memory)/index\\.ts$)` },
    },
    {
      name: 'adapter-specs-use-the-memory-store-only',
      severity: 'error',
      from: { path: `${ADAPTER}.*${SPEC}`, pathNot: `${SRC}/testing/` },
      to: { path: ADAPTER, pathNot: [`${SRC}/$1/`, `${SRC}/stores/memory/index\\.ts$`] },
    },
    {
      name: 'through-the-index',
      comment: 'The index of a folder is its contract; what lies behind it may change at any time.',
      severity: 'error',
      from: { path: FOLDER, pathNot: CORE },
      to: { path: FOLDER, pathNot: [`${SRC}/$1/`, `${FOLDER}index\\.ts$`, `${SQL}[^/]+/index\\.ts$`] },
    },
    {
      name: 'inner-folders-through-their-index',
      severity: 'error',
      from: { path: `(${SRC}/.+/)[^/]+$`, pathNot: GUARD },
      to: {
        path: `${FOLDER}[^/]+/`,
        pathNot: ['$1[^/]+$', '/index\\.ts$'],
      },
    },
    {
      name: 'inner-folders-through-their-index',
      comment: 'The folders of the guard are one layer, and import files of each other.',
      severity: 'error',
      from: { path: GUARD },
      to: { path: `${FOLDER}[^/]+/`, pathNot: [GUARD, '/index\\.ts$'] },
    },
    {
      name: 'root-through-the-index',
      severity: 'error',
      from: { path: `${SRC}/[^/]+\\.ts$` },
      to: {
        path: `${SRC}/.+/`,
        pathNot: `${FOLDER}index\\.ts$`,
      },
    },
    {
      name: 'root-loads-no-optional-peer',
      comment:
        'Not even through import(), which bundlers follow. The drivers are loaded on demand: see the next two rules.',
      severity: 'error',
      from: { path: `${SRC}/(index|cli/main|stores/sql/index)\\.ts$` },
      to: {
        path: '(^|/)node_modules/(typeorm|@nestjs/typeorm|@nestjs/terminus|prom-client|@opentelemetry/[^/]+)/',
        reachable: true,
      },
    },
    {
      name: 'stores-load-on-demand',
      severity: 'error',
      from: { path: `${SRC}/(index\\.ts$|store-loader/)`, pathNot: SPEC },
      to: { path: `${SRC}/stores/`, pathNot: `${SRC}/stores/memory/`, dynamic: false },
    },
    {
      name: 'drivers-load-in-one-place',
      severity: 'error',
      from: {
        path: `${SRC}/`,
        pathNot: [SPEC, `${SRC}/stores/redis/`, `${SRC}/sql/drivers/load-driver\\.ts$`],
      },
      to: { path: '(^|/)node_modules/(ioredis|pg|mysql2)/|^better-sqlite3$' },
    },
    {
      name: 'sql-imports-no-package',
      comment: 'Not even its types: an application installs only its own driver and ORM.',
      severity: 'error',
      from: { path: SQL, pathNot: [SPEC, `${SRC}/sql/drivers/load-driver\\.ts$`] },
      to: { path: '(^|/)node_modules/' },
    },
    {
      name: 'sql-and-addresses-know-no-adapter',
      severity: 'error',
      from: { path: `${SRC}/(sql|addresses)/`, pathNot: SPEC },
      to: { path: `${SRC}/`, pathNot: `${SRC}/($1|locks|idempotency|addresses)/` },
    },
    {
      name: 'typeorm-wraps-the-sql-stores',
      severity: 'error',
      from: { path: `${SRC}/(typeorm|orm)/`, pathNot: SPEC },
      to: { path: ADAPTER, pathNot: `${SRC}/($1|stores/sql)/` },
    },
    {
      name: 'nest-stays-in-its-folder',
      severity: 'error',
      from: { path: `${SRC}/(locks|inspection|idempotency|stores)/`, pathNot: SPEC },
      to: { path: '(^|/)node_modules/@nestjs/' },
    },
    {
      name: 'source-does-not-know-tests',
      severity: 'error',
      from: { path: '^(libs|apps)/[^/]+/src/' },
      to: { path: '^(test|bench|scripts)/' },
    },
    {
      name: 'only-specs-know-test-tools',
      severity: 'error',
      from: { path: '^(libs|apps)/[^/]+/src/', pathNot: SPEC },
      to: { path: '^(libs|apps)/[^/]+/test/' },
    },
    {
      name: 'source-does-not-run-tests',
      comment:
        './testing works with any test runner, and production code with none. The harness overrides providers as a test does.',
      severity: 'error',
      from: { path: '^(libs|apps)/[^/]+/src/', pathNot: [SPEC, '^apps/demo-harness/src/application/'] },
      to: { path: '(^|/)node_modules/(@jest|jest|@nestjs/testing|supertest|fast-check)(/|$)' },
    },
    {
      name: 'the-library-does-not-know-its-customers',
      severity: 'error',
      from: { path: '^libs/' },
      to: { path: '^apps/' },
    },
    {
      name: 'the-application-does-not-know-its-harness',
      comment: 'A team copies apps/demo-billing alone.',
      severity: 'error',
      from: { path: '^apps/demo-billing/' },
      to: { path: '^apps/demo-harness/' },
    },
    {
      name: 'customers-use-entry-points',
      comment:
        'Apps, tests and benchmarks import the library as its users do: by package name. The command line has none, and a process for each ' +
        'of its tests takes minutes.',
      severity: 'error',
      from: { path: '^(apps|test|bench)/' },
      to: {
        path: '^libs/',
        pathNot: `${SRC}/cli/(run|audit)\\.ts$`,
        dependencyTypesNot: ['aliased', 'aliased-tsconfig', 'aliased-tsconfig-paths'],
      },
    },
    {
      name: 'runtime-imports-are-declared',
      comment: 'What ships may not lean on a development dependency.',
      severity: 'error',
      from: { path: '^libs/[^/]+/src/', pathNot: SPEC },
      to: { dependencyTypes: ['npm-no-pkg', 'npm-unknown', 'npm-dev'], dependencyTypesNot: ['npm-peer'] },
    },
  ],
  options: {
    tsConfig: { fileName: 'tsconfig.json' },
    tsPreCompilationDeps: true,
    doNotFollow: { path: 'node_modules' },
    exclude: { path: '(^|/)(dist|\\.build)/' },
    enhancedResolveOptions: {
      exportsFields: ['exports'],
      conditionNames: ['import', 'require', 'node', 'default'],
      extensions: ['.ts', '.tsx', '.mts', '.js', '.mjs', '.cjs', '.json'],
    },
  },
};
