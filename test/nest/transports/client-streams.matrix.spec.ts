import { Replica } from '../../compatibility/releases.js';
import { CLIENT_STREAMS, describeClientStreams } from './client-streams.js';

jest.setTimeout(120_000);

describeClientStreams(() => new Replica('present', CLIENT_STREAMS), { drainsAtSubscription: true });
