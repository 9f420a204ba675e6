// A spec with each kind of block. suites.matrix.spec.ts runs it in both suites. Each test fails if the wrong suite runs it.
import { describeWithServers } from '../support/servers/describe-with-servers.js';
import { leaveToMatrix, sized } from '../support/suites.js';

const runsIn = (suite: string) => () => expect(process.env['TEST_SUITE']).toBe(suite);

it('no server', runsIn('short'));

describeWithServers(['redis'], 'a store', () => {
  it('on Redis', runsIn('short'));
  describeWithServers(['mariadb'], 'with a database', () => it('on Redis and MariaDB', runsIn('matrix')));
});

describe('a generator', () => {
  const count = sized({ short: 2, full: 20 });
  it(`${count} programs`, runsIn(count === 2 ? 'short' : 'matrix'));
  describeWithServers(['mariadb'], 'with a database', () => {
    it(`${sized({ short: 2, full: 20 })} programs on MariaDB`, runsIn('matrix'));
  });
});

describe('a slow block', () => {
  leaveToMatrix();
  it('slow', runsIn('matrix'));
});
