// The programs of the last release's manual compile and run on this version, after the steps of upgrade-steps.ts.
import { rmSync } from 'node:fs';

import { Logger, type Type } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { filesBefore, stepsOf } from '../architecture/document-code.js';
import {
  compilerErrorsIn,
  filesOf,
  hasWholeFiles,
  loadAll,
  loaderOf,
} from '../architecture/document-programs.js';
import { eventually } from '../support/eventually.js';
import { Opened } from '../support/opened.js';
import { BOOKED_ONCE, readmeApplication } from '../support/readme-application.js';
import { describeWithServers, startPostgres, startRedis } from '../support/servers/index.js';
import { upgradedManual } from './manual.js';
import { UPGRADE_STEPS } from './upgrade-steps.js';

const GUIDE = 'docs/start/guide.md';
const manual = upgradedManual();
const pages = manual.pages.filter(hasWholeFiles);
const finishedFilesOf = (page: string) => stepsOf(page, [], manual.root).at(-1)!;

function setVariables(variables: NodeJS.ProcessEnv) {
  jest.replaceProperty(process, 'env', { ...process.env, ...variables });
}

/** Runs a spec file of a page inside the current test, as if it had a process of its own. Returns how many tests passed. */
async function runSpec(page: string, spec: string) {
  type Code = () => unknown;
  const [before, tests, after]: [Code[], Code[], Code[]] = [[], [], []];
  const globals = {
    beforeEach: (code: Code) => void before.push(code),
    it: (_title: string, code: Code) => void tests.push(code),
    afterEach: (code: Code) => void after.push(code),
  };
  const setup = LockTesting.setup.bind(LockTesting);
  jest
    .spyOn(LockTesting, 'setup')
    .mockImplementation((options) => setup({ ...options, afterEach: globals.afterEach }));
  try {
    loaderOf(finishedFilesOf(page), globals)(spec);
    for (const test of tests) {
      for (const hook of before) await hook();
      try {
        await test();
      } finally {
        for (const hook of after) await hook();
      }
    }
    return tests.length;
  } finally {
    await LockTesting.uninstall();
  }
}

beforeAll(() => Logger.overrideLogger(false));
afterEach(() => jest.restoreAllMocks());
afterAll(() => rmSync(manual.root, { recursive: true }));

it('needs each upgrade step', () => {
  expect(UPGRADE_STEPS.map(({ title }) => title).filter((title) => !manual.usedSteps.has(title))).toEqual([]);
});

describeWithServers(['redis', 'postgres'], 'the applications', () => {
  const opened = new Opened();

  async function startServers() {
    const [postgres, redis] = [opened.server(await startPostgres()), opened.server(await startRedis())];
    return { DATABASE_URL: postgres.url, REDIS_URL: redis.url, LOCK_NAMESPACE: 'shop-dev' };
  }

  it.each(['REDIS_URL', 'DATABASE_URL'] as const)(
    "the README's book() books once, with its store at %s",
    async (store) => {
      const variables = await startServers();
      setVariables({ ...variables, LOCK_STORE: variables[store] });
      const load = loaderOf(readmeApplication(manual.read('README.md')));
      const main = load<{ bookInstalments(): Promise<unknown> }>('src/main.ts');
      expect(await main.bookInstalments()).toEqual(BOOKED_ONCE);
    },
  );

  it("the guide's shop replays an order to its user, and sends its report", async () => {
    setVariables(await startServers());
    const log = jest.spyOn(console, 'log').mockImplementation();
    const { ShopModule } = loaderOf(finishedFilesOf(GUIDE))<{ ShopModule: Type }>('src/shop/shop.module.ts');
    const app = await NestFactory.create(ShopModule, {
      logger: false,
      abortOnError: false,
      forceCloseConnections: true,
    });
    opened.atEnd(() => app.close());
    await app.listen(0, '127.0.0.1');
    const url = `${await app.getUrl()}/products`;
    await fetch(url, { method: 'POST', body: new URLSearchParams({ stock: '5' }) });

    const orders: unknown[] = [];
    for (const user of ['alice', 'alice', 'bob']) {
      const headers = { 'x-user': user, 'Idempotency-Key': 'a' };
      orders.push(await (await fetch(`${url}/1/orders`, { method: 'POST', headers })).json());
    }
    expect(orders).toEqual([{ left: 4 }, { left: 4 }, { left: 3 }]);
    await eventually(() => expect(log).toHaveBeenCalledWith(expect.stringMatching(/^Report of /)), 60_000);
  });

  it("the guide's shop passes its three tests", async () => {
    setVariables(await startServers());
    expect(await runSpec(GUIDE, 'src/shop/shop.spec.ts')).toBe(3);
  });
});

it.each([
  [GUIDE, 'src/shop/report.job.spec.ts', 1],
  ['docs/payments/guide.md', 'src/billing/billing.service.spec.ts', 2],
])('passes the unit tests of %s', async (page, spec, count) => {
  expect(await runSpec(page, spec)).toBe(count);
});

describe('each page', () => {
  it.each(pages)('can be loaded: %s', (page) => {
    setVariables({ RESULT_KEYS: Buffer.alloc(32).toString('base64') });
    jest.spyOn(LockTesting, 'setup').mockImplementation(); // it registers a hook, which a running test cannot do
    const before = filesBefore(page, manual.root);
    for (const step of stepsOf(page, before, manual.root)) loadAll(step, before);
  });

  it('compiles', () => {
    const files = pages.flatMap((page) => filesOf(page, manual.root));
    expect(compilerErrorsIn(files)).toEqual([]);
    expect(files.length).toBeGreaterThan(250);
  });
});
