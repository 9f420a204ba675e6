// Jest's own environment. It also selects the tests of a suite, seeds their random values, and finds what a spec leaves open.
const { TestEnvironment } = require('jest-environment-node');
const { recorderOf } = require('../branch-coverage/recorder.cjs');
const { bindBuiltIns, compileModulesOnce } = require('./fast-sandbox.cjs');
const { lastingResources, resourcesLeftOpen } = require('./open-resources.cjs');
const { seedChildren } = require('./processes/child-seeds.cjs');
const { seedCrypto } = require('./seeded-crypto.cjs');
const { selectTests } = require('./suite-selection.cjs');

/** What a spec has closed may need time to end. For example, Chromium exits after `browser.close()` has resolved. */
const CLOSE_LIMIT_MS = 30_000;

compileModulesOnce();
seedChildren();
/** See servers/shared-server.ts. */
const sharedServerUrls = new Map();

/** The title of a test or block, after those of the blocks around it. */
function fullTitle({ name, parent }) {
  return parent?.parent ? `${fullTitle(parent)} ${name}` : name;
}

module.exports = class extends TestEnvironment {
  static fullTitle = fullTitle;

  #file;
  #closeLimitMs;
  /** Each block and test has its own random values, so `-t` reproduces them. */
  #selectRandomValues;
  /** What the spec has declared through suites.ts. */
  #shares = new Map();
  /** Set only for full specs. @type {string[] | undefined} */
  #openBefore;
  #coverage = recorderOf(this.global);

  constructor(config, context) {
    super(config, context);
    this.#file = context.testPath.slice(config.projectConfig.rootDir.length + 1).replaceAll('\\', '/');
    this.#closeLimitMs = config.projectConfig.testEnvironmentOptions.closeLimitMs ?? CLOSE_LIMIT_MS;
    this.#selectRandomValues = seedCrypto(`${process.env.SEED ?? 1} ${this.#file}`);
  }

  /** @override */
  async setup() {
    await super.setup();
    bindBuiltIns(this.context);
    this.global.Error.stackTraceLimit = 20; // Jest sets 100, and drivers capture a stack for each query
    this.global.sharedServerUrls = sharedServerUrls;
    if (this.#file.endsWith('.full.spec.ts')) this.#openBefore = await lastingResources();
  }

  handleTestEvent({ name, describeBlock, test }, state) {
    const { rootDescribeBlock, unhandledErrors } = state;
    if (name === 'setup')
      this.global.runBlockIn = (share) => this.#declare(state.currentDescribeBlock, share);
    if (name === 'run_start')
      selectTests(process.env.TEST_SUITE, this.#file, rootDescribeBlock, this.#shares);
    if (name === 'run_describe_start' || name === 'test_start')
      this.#selectRandomValues(fullTitle(test ?? describeBlock));
    if (name === 'test_done') this.#coverage?.endTest(fullTitle(test), test.duration);
    return name === 'run_finish' ? this.#failIfLeftOpen(unhandledErrors) : undefined;
  }

  #declare(block, share) {
    if (this.#shares.get(block) !== 'matrix') this.#shares.set(block, share);
  }

  /** @param {unknown[]} errors Jest fails the file with these */
  async #failIfLeftOpen(errors) {
    if (!this.#openBefore) return;
    const left = await resourcesLeftOpen(this.#openBefore, this.#closeLimitMs);
    if (left.length === 0) return;
    const advice = 'To see where they were opened, run it with --detectOpenHandles.';
    errors.push(new Error(`This file has left open: ${left.join(', ')}. ${advice}`));
  }

  /** @override */
  async teardown() {
    this.#coverage?.write({ spec: this.#file, suite: process.env.TEST_SUITE });
    await super.teardown();
  }
};
