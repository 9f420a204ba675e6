// Runs the specs of the hooks in a second Jest, in which older releases replace the packages of Nest.

import { join } from 'node:path';

import { REPOSITORY } from '../compatibility/releases.js';
import { run } from '../packaging/packed-library.js';
import { installPinned } from '../support/pinned-packages.js';
import { inRotation } from '../support/rotation.js';
import { describeWithServers } from '../support/servers/index.js';

const FRAMEWORK = ['common', 'core', 'microservices', 'platform-express', 'testing', 'websockets'];
const RELEASES = [
  { nest: '10.4.22', others: { schedule: '4.1.2', bull: '10.2.3', bullmq: '10.2.3', graphql: '12.2.2' } },
  { nest: '11.2.12', others: { schedule: '6.1.3', bull: '11.0.5', bullmq: '11.0.5', graphql: '13.4.5' } },
];
const SPECS = ['test/hooks/hooks.matrix', 'test/hooks/two-copies', 'application-filters.messages'];
/** Leaves out the rows that do not use Nest. */
const TESTS = '^(?!.* in (?:a connection|a client|the pool) of)';

describeWithServers(['redis', 'postgres'], 'The hooks', () => {
  it.each(inRotation(RELEASES))(
    'keep their rules on Nest $nest',
    ({ nest, others }) => {
      const packages = [...FRAMEWORK.map((name) => [name, nest] as const), ...Object.entries(others)];
      const versions = Object.fromEntries(packages.map(([name, version]) => [`@nestjs/${name}`, version]));
      const folder = installPinned(`nest-${nest}`, versions);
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
