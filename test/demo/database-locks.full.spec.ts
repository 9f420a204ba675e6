import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { describeWithServers } from '../support/servers/index.js';
import { runSql, SQL_USER, startSecuredSql, type SecuredSql } from '../support/servers/secured-sql.js';
import { COMPILE_TIMEOUT_MS, compileDemo } from './demo-run.js';
import { expectToAddUpOn } from './few-faults.js';
import { leftInMySql, leftInPostgres } from './leftovers.js';

/** Seconds, and minutes on a busy machine. */
const RUN_TIMEOUT_MS = 600_000;
const SENTENCE =
  'charges every invoice once while messages come twice and workers are paused, killed and left without responses';

const folder = mkdtempSync(join(tmpdir(), 'demo-spec-'));
beforeAll(() => compileDemo(), COMPILE_TIMEOUT_MS);
afterAll(() => rmSync(folder, { recursive: true }));

/** Each run creates a schema or database of its own. */
const POSTGRES = { grant: 'CONNECT, CREATE ON DATABASE billing', leftIn: leftInPostgres };
const MYSQL = { grant: 'ALL ON `%billing%`.*', leftIn: leftInMySql };

for (const [kind, scheme, { grant, leftIn }] of [
  ['postgres', 'postgres+advisory', POSTGRES],
  ['mariadb', 'mysql', MYSQL],
  ['mysql', 'mysql+getlock', MYSQL],
] as const)
  describeWithServers([kind], `the demo with ${scheme}:// on ${kind}, with TLS and a login`, () => {
    let sql: SecuredSql;
    beforeAll(async () => {
      sql = await startSecuredSql(kind);
      await runSql(sql.adminUrl, `GRANT ${grant} TO ${SQL_USER}`);
    });
    afterAll(() => sql.server.stop());

    it(
      `${SENTENCE}, and leaves nothing behind`,
      async () => {
        await expectToAddUpOn(sql.url.replace(/^\w+/, scheme), folder);
        expect(await leftIn(sql.adminUrl)).toEqual([]);
      },
      RUN_TIMEOUT_MS,
    );
  });
