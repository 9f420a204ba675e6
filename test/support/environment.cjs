// Jest's own environment, which also ends the AsyncLocalStorages of each top-level block. On Node 20 each one that was used is invoked at every
// promise from then on: after 16 files in one process, 200,000 promises took 1 s instead of 0.04 s.
const { AsyncLocalStorage } = require('node:async_hooks');
const { TestEnvironment } = require('jest-environment-node');
const { bindBuiltIns, compileModulesOnce } = require('./fast-sandbox.cjs');
const { openResources, reportOpenResources } = require('./open-resources.cjs');
const { seedChildren } = require('./processes/child-seeds.cjs');

compileModulesOnce();
/** See servers/shared-server.ts. */
const sharedServerUrls = new Map();

/** @type {Set<AsyncLocalStorage<unknown>>} */
const used = new Set();
const { run, enterWith } = AsyncLocalStorage.prototype;
Object.assign(AsyncLocalStorage.prototype, {
  /** @this {AsyncLocalStorage<unknown>} @param {Parameters<typeof run>} args */
  run(...args) {
    used.add(this);
    return run.apply(this, args);
  },
  /** @this {AsyncLocalStorage<unknown>} @param {unknown} store */
  enterWith(store) {
    used.add(this);
    enterWith.call(this, store);
  },
});

function disableStorages() {
  for (const storage of used) storage.disable();
  used.clear();
}

module.exports = class extends TestEnvironment {
  #file;
  #openBefore = openResources();

  constructor(config, context) {
    super(config, context);
    this.#file = context.testPath.slice(config.projectConfig.rootDir.length);
    seedChildren(this.#file);
  }

  /** @override */
  async setup() {
    await super.setup();
    bindBuiltIns(this.context);
    this.global.Error.stackTraceLimit = 20; // Jest sets 100, and drivers capture a stack for each query
    this.global.sharedServerUrls = sharedServerUrls;
  }

  handleTestEvent({ name, describeBlock }, { rootDescribeBlock }) {
    if (name === 'run_describe_finish' && describeBlock.parent === rootDescribeBlock) disableStorages();
  }

  /** @override */
  async teardown() {
    disableStorages();
    await super.teardown();
    if (this.#file.endsWith('.full.spec.ts'))
      await reportOpenResources(this.#file.slice(1), this.#openBefore);
  }
};
