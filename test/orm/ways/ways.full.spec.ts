/* A stale owner commits nothing, by any way to its connection. layers.ts has the ways, and conditions.ts the tests and the open cells. */
import { describeBehindPgBouncer, describeOnDatabases } from '../../support/databases.js';
import { inRotation } from '../../support/rotation.js';
import { describeLayers } from './conditions.js';
import { LAYERS } from './layers.js';

const ALL = Object.keys(LAYERS);

describeOnDatabases(
  ['postgres', 'mariadb', 'mysql'],
  'The ways from tx to its connection',
  (start, _dialect, kind) =>
    describeLayers(start, kind, kind === 'postgres' ? ALL : inRotation(ALL, 4, kind)),
);
describeBehindPgBouncer('The ways from tx to its connection', (start, _dialect, kind) =>
  describeLayers(start, kind, inRotation(ALL, 2, 'pooler'), { isBehindPooler: true }),
);
