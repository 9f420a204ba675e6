import { describeWithServers } from '../../support/servers/index.js';
import { describeOwnClients } from './own-client-cases.js';

describeWithServers(['redis'], "the application's client of a cluster", () => describeOwnClients('cluster'));
describeWithServers(['redis'], "the application's client behind sentinels", () =>
  describeOwnClients('sentinel'),
);
