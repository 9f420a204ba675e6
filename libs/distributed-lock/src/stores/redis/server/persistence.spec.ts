import type { ServerInfo } from './boot-check.js';
import type { RedisConnection } from './connection.js';
import { PersistenceCheck } from './persistence.js';

const NO_FILE = expect.stringContaining('has appendonly no') as string;

describe('The check for an append-only file, without NODE_ENV', () => {
  let hasMarker: boolean;

  beforeEach(() => {
    hasMarker = false;
    jest.replaceProperty(process, 'env', { ...process.env, NODE_ENV: '' });
  });
  afterEach(() => jest.restoreAllMocks());

  /** It opens no connection. The stand-in for the server stores only the marker of a passed check. */
  function mistakeAt(url: string, info: ServerInfo): Promise<string | undefined> {
    const client = { eval: async (script: string) => Number((hasMarker ||= script.includes("'SET'"))) };
    const send = (_: number, command: (given: typeof client) => unknown) => command(client);
    const terms = { url, allowEviction: false, requirePersistence: true };
    const check = new PersistenceCheck({ send } as unknown as RedisConnection, 'lock:', terms);
    check.servers = new Map([[url, info]]);
    return check.mistake();
  }

  it.each([
    ['redis://cache.invalid:6379', NO_FILE],
    ['rediss://app:secret@cache.invalid/2', NO_FILE],
    ['redis://localhost:6379', undefined],
    ['redis://[::1]:6379', undefined],
  ])('tells by the host of %s whether the application is deployed', async (url, mistake) => {
    expect(await mistakeAt(url, { aof_enabled: '0' })).toEqual(mistake);
  });

  it('does not remember a pass for a server that has hidden the setting', async () => {
    const url = 'redis://cache.invalid';
    expect(await mistakeAt(url, {})).toBeUndefined();
    expect(await mistakeAt(url, { aof_enabled: '0' })).toEqual(NO_FILE);
  });
});
