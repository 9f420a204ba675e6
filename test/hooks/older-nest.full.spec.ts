// Runs the specs of the hooks in a second Jest, in which older releases replace the packages of Nest.

import { join } from 'node:path';

import { REPOSITORY } from '../compatibility/releases.js';
import { run } from '../packaging/packed-library.js';
import { installVersions, versionsOf } from '../support/other-versions.js';
import { inRotation } from '../support/rotation.js';
import { describeWithServers } from '../support/servers/index.js';

const SPECS = ['test/hooks/hooks.matrix', 'test/hooks/two-copies', 'application-filters.messages'];
/** Leaves out the rows that do not use Nest. */
const TESTS = '^(?!.* in (?:a connection|a client|the pool) of)';

describeWithServers(['redis', 'postgres'], 'The hooks', () => {
  it.each(inRotation(['nest-10', 'nest-11']))(
    'keep their rules on %s',
    (set) => {
      const versions = versionsOf(set);
      const folder = installVersions(set);
      const usual = jest.requireActual<{ moduleNameMapper: object }>('../../jest.config.cjs');
      const moduleNameMapper = {
        ...usual.moduleNameMapper,
        [`^(${Object.keys(versions).join('|')})(/.*|)$`]: join(folder, 'node_modules/$1$2'),
      };
      const args = [
        '-i',
        '--json',
        '--reporters=default',
        `--moduleNameMapper=${JSON.stringify(moduleNameMapper)}`,
        '-t',
        TESTS,
        ...SPECS,
      ];
      const environment = { TEST_SUITE: undefined, TEST_ON: 'redis,postgres' };
      const output = run(
        process.execPath,
        ['node_modules/jest/bin/jest.js', ...args],
        REPOSITORY,
        environment,
      );
      expect(JSON.parse(output.slice(output.indexOf('{"num')))).toMatchObject({
        success: true,
        numPassedTestSuites: SPECS.length,
      });
    },
    900_000,
  );
});
