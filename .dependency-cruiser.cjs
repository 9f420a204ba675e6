/**
 * Who may import whom. Run by `npm run imports`; test/architecture proves that each rule catches a planted violation.
 *
 * Words: an *adapter* is a folder that connects the core to something else (a store, Nest, TypeORM, a test runner).
 *
 * @type {import('dependency-cruiser').IConfiguration}
 */
const { products, inner: FOLDER_ORDER } = require('./libs/distributed-lock/folder-order.cjs');

const SRC = '^libs/distributed-lock/src';
const ADAPTER = `${SRC}/(stores/[^/]+|orm|typeorm|operations/(?:metrics|health|dashboard)|testing)/`;
/** The folders that the main entry point loads with Nest. */
const NEST = `${SRC}/(?:nest|jobs/nest|checks|module)/`;
/** The folders that know neither Nest nor a driver. */
const PLAIN = `${SRC}/(warnings|core|transaction|locks|fences|idempotency|jobs/scheduling)/`;
const FOLDER = `${SRC}/((?:stores|jobs|operations)/[^/]+|(?!stores/|jobs/|operations/)[^/]+)/`;
const CORE = `${SRC}/(warnings|core)/`;
const SQL = `${SRC}/(sql|stores/sql|orm)/`;
/** Layers whose inner folders have an order instead of an index. */
const ORDERED = `${SRC}/(${Object.keys(FOLDER_ORDER).join('|')})/`;
const SPEC = '\\.spec\\.ts$';

/** Forbids each file of a layer's inner folders to import anything of that layer but its own folder and the earlier ones. */
function orderOf([layer, folders]) {
  const inFolders = (names) => `${SRC}/${layer}/(${names.join('|')})/`;
  const rule = (from, allowed) => ({
    name: 'folders-keep-their-order',
    comment: 'See libs/distributed-lock/folder-order.cjs, which must list every inner folder.',
    severity: 'error',
    from,
    to: { path: `${SRC}/${layer}/`, pathNot: allowed },
  });
  return [
    ...folders.map((folder, i) =>
      rule({ path: inFolders([folder]), pathNot: SPEC }, inFolders(folders.slice(0, i + 1))),
    ),
    rule({ path: `${SRC}/${layer}/[^/]+$` }, [inFolders(folders), `${SRC}/${layer}/[^/]+$`]),
  ];
}

/** Forbids a product to import those after it. */
function productOrder(product, index) {
  return {
    name: 'products-keep-their-order',
    comment: 'See libs/distributed-lock/folder-order.cjs.',
    severity: 'error',
    from: { path: `${SRC}/${product}/`, pathNot: SPEC },
    to: { path: `${SRC}/[^/]+/`, pathNot: `${SRC}/(${products.slice(0, index + 1).join('|')})/` },
  };
}

module.exports = {
  forbidden: [
    ...products.map(productOrder),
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
      name: 'the-core-stands-alone',
      comment: 'The core knows neither Nest, nor a driver, nor an adapter.',
      severity: 'error',
      from: { path: CORE, pathNot: SPEC },
      to: { pathNot: CORE, dependencyTypesNot: ['core'] },
    },
    {
      name: 'plain-products-know-no-package',
      comment: 'They work without Nest, SQL and any ORM.',
      severity: 'error',
      from: { path: PLAIN, pathNot: SPEC },
      to: { pathNot: PLAIN, dependencyTypesNot: ['core'] },
    },
    {
      name: 'the-core-meets-node-in-one-place',
      comment: 'So it also runs in the simulated world, which has a platform of its own.',
      severity: 'error',
      from: {
        path: `${SRC}/(core|transaction|locks|idempotency|jobs/scheduling|stores/memory)/`,
        pathNot: [SPEC, `${SRC}/core/runtime/platform\\.ts$`],
      },
      to: { dependencyTypes: ['core'], dependencyTypesNot: ['type-only'] },
    },
    {
      name: 'the-http-client-stands-on-the-core',
      comment: 'JSON over HTTP, which several stores share.',
      severity: 'error',
      from: { path: `${SRC}/http-client/`, pathNot: SPEC },
      to: { path: `${SRC}/`, pathNot: `${SRC}/(core|http-client)/` },
    },
    {
      name: 'core-specs-use-the-memory-store-only',
      severity: 'error',
      from: { path: `${PLAIN}.*${SPEC}` },
      to: { path: `${SRC}/`, pathNot: [PLAIN, `${SRC}/stores/memory/index\\.ts$`] },
    },
    {
      name: 'adapters-do-not-meet',
      comment: 'An application that uses one adapter must not load another.',
      severity: 'error',
      from: { path: ADAPTER, pathNot: [SPEC, `${SRC}/(orm|testing|typeorm)/`] },
      to: { path: ADAPTER, pathNot: [`${SRC}/$1/`] },
    },
    {
      name: 'nest-loads-no-adapter',
      severity: 'error',
      from: { path: NEST, pathNot: SPEC },
      to: { path: ADAPTER },
    },
    {
      name: 'nest-specs-use-the-memory-store-only',
      severity: 'error',
      from: { path: `${NEST}.*${SPEC}` },
      to: { path: ADAPTER, pathNot: `${SRC}/stores/memory/index\\.ts$` },
    },
    {
      name: 'testing-holds-a-nest-module-on-memory',
      severity: 'error',
      from: { path: `${SRC}/testing/`, pathNot: SPEC },
      to: { path: ADAPTER, pathNot: `${SRC}/(testing/|(orm|stores/memory)/index\\.ts$)` },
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
      from: { path: FOLDER },
      to: { path: FOLDER, pathNot: [`${SRC}/$1/`, `${FOLDER}index\\.ts$`, `${SQL}[^/]+/index\\.ts$`] },
    },
    {
      name: 'inner-folders-through-their-index',
      severity: 'error',
      from: { path: `(${SRC}/.+/)[^/]+$`, pathNot: ORDERED },
      to: {
        path: `${FOLDER}[^/]+/`,
        pathNot: ['$1[^/]+$', '/index\\.ts$'],
      },
    },
    {
      name: 'inner-folders-through-their-index',
      comment: 'Inside an ordered layer, files import each other directly.',
      severity: 'error',
      from: { path: ORDERED },
      to: { path: `${FOLDER}[^/]+/`, pathNot: [`${SRC}/$1/`, '/index\\.ts$'] },
    },
    ...Object.entries(FOLDER_ORDER).flatMap(orderOf),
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
      from: { path: `${SRC}/(index|operations/cli/main|stores/sql/index)\\.ts$` },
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
        pathNot: [SPEC, `${SRC}/stores/redis/`, `${SRC}/(sql/drivers|stores/mongodb)/load-driver\\.ts$`],
      },
      to: { path: '(^|/)node_modules/(ioredis|pg|mysql2|mongodb|mongoose)/|^better-sqlite3$' },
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
      to: {
        path: `${SRC}/`,
        pathNot: `${SRC}/($1|warnings|core|transaction|locks|fences|idempotency|addresses)/`,
      },
    },
    {
      name: 'typeorm-wraps-the-sql-stores',
      severity: 'error',
      from: { path: `${SRC}/(typeorm|orm)/`, pathNot: SPEC },
      to: { path: ADAPTER, pathNot: `${SRC}/($1|stores/sql|stores/mongodb)/` },
    },
    {
      name: 'nest-stays-in-its-folder',
      severity: 'error',
      from: { path: `${SRC}/stores/`, pathNot: SPEC },
      to: { path: '(^|/)node_modules/@nestjs/' },
    },
    {
      name: 'source-does-not-know-tests',
      severity: 'error',
      from: { path: '^(libs|apps)/[^/]+/src/' },
      to: { path: '^(test|bench|scripts)/', pathNot: '/node_modules/' },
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
        'of its tests takes minutes. Test tools are no part of the library.',
      severity: 'error',
      from: { path: '^(apps|test|bench)/' },
      to: {
        path: '^libs/',
        pathNot: [`${SRC}/operations/cli/(run|audit)\\.ts$`, '^libs/[^/]+/test/'],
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
