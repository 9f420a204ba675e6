// Running calls finish before a hook of the application closes their database. Each test sends a real SIGTERM.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { createInterface } from 'node:readline';

import { buildSync } from 'esbuild';

import { REPOSITORY } from '../../../architecture/repository-files.js';
import { generatedPrismaClient } from '../../../orm/prisma-client.js';
import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { installVersions } from '../../../support/other-versions.js';
import { describeWithServers, startMongoDb, type TestServer } from '../../../support/servers/index.js';

const NESTS = ['nest-10', 'nest-11', 'the locked Nest'];
const FINISHED = {
  statuses: [201, 201],
  steps: ['debited', 'debited', 'credited', 'credited', 'closed'],
};

const opened = new Opened();
const folders = new Map<string, string>();
afterAll(() => folders.forEach((folder) => rmSync(folder, { recursive: true })));

/** Bundles the application and the library below a project, so that Node gives both that project's Nest. */
function programOn(nest: string): string {
  const built = folders.get(nest);
  if (built) return join(built, 'main.mjs');
  const project = nest.startsWith('nest-') ? installVersions(nest) : REPOSITORY;
  const folder = mkdtempSync(join(project, 'node_modules/.closing-hooks-'));
  folders.set(nest, folder);
  buildSync({
    entryPoints: { main: join(import.meta.dirname, 'closing-hooks-process.ts') },
    outfile: join(folder, 'main.mjs'),
    bundle: true,
    packages: 'external',
    platform: 'node',
    format: 'esm',
    target: 'node26',
    logLevel: 'error',
  });
  return programOn(nest);
}

async function deploy(nest: string, ...args: string[]) {
  const child = spawn(process.execPath, [programOn(nest), ...args], { stdio: ['ignore', 'pipe', 'inherit'] });
  const closed = once(child, 'close');
  opened.atEnd(() => (child.kill('SIGKILL'), closed));
  const lines = createInterface(child.stdout);
  const [url] = await once(lines, 'line');
  const steps: string[] = [];
  lines.on('line', (line) => steps.push(line));
  const responses = [1, 2].map((id) =>
    fetch(`${url}/${id}`, { method: 'POST', headers: { connection: 'close' } }),
  );
  await until('both transfers are half booked', () => steps.length === 2);
  child.kill('SIGTERM');
  const statuses = (await Promise.all(responses)).map(({ status }) => status);
  await closed;
  return { statuses, steps };
}

describeOnDatabases(['postgres'], 'a deploy whose hook closes a SQL client', (start) => {
  let database: TestDatabase;
  let admin: Awaited<ReturnType<TestDatabase['connect']>>;
  beforeAll(async () => {
    database = await start();
    admin = await database.connect({ entities: [] });
    await admin.query('CREATE TABLE entry (cents int)');
  });
  afterAll(() => database.stop());

  describe.each(NESTS)('on %s', (nest) => {
    it.each(['Prisma', 'TypeORM', 'pg'])('finishes the running transfers of %s', async (layer) => {
      await admin.query('DELETE FROM entry');
      expect(await deploy(nest, layer, database.place, generatedPrismaClient('postgresql'))).toEqual(
        FINISHED,
      );
      expect(await admin.query('SELECT count(*)::int, sum(cents)::int FROM entry')).toEqual([
        { count: 4, sum: 0 },
      ]);
    });
  });
});

describeWithServers(['mongodb'], 'a deploy whose hook closes Mongoose', () => {
  let server: TestServer;
  beforeAll(async () => (server = await startMongoDb()));
  afterAll(() => server.stop());

  it.each(NESTS)('finishes the running transfers on %s', async (nest) => {
    expect(await deploy(nest, 'Mongoose', server.url)).toEqual(FINISHED);
  });
});
