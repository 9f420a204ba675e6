import { ConsulError } from './consul-client.js';
import { durationMs, limitsIn, recordIn, transactionIn } from './consul-commands.js';
import { nameOf, consulStore, type ConsulStoreOptions } from './consul-store.js';

const url = 'http://127.0.0.1:1';

describe('consulStore', () => {
  it.each<[string, object]>([
    ['no url', {}],
    ['a url without http', { url: '127.0.0.1:8500' }],
    ['another protocol', { url: 'consul://127.0.0.1:8500' }],
    ['a user in the url', { url: 'http://user:secret@127.0.0.1:8500' }],
    ['a path in the url', { url: 'http://127.0.0.1:8500/v1' }],
    ['a list of urls', { url: [url] }],
    ['an empty token', { url, token: '' }],
    ['a token of two lines', { url, token: 'secret\nx-consul-namespace: other' }],
    ['an empty prefix', { url, keyPrefix: '' }],
    ['a prefix that begins with a slash', { url, keyPrefix: '/lock' }],
    ['a prefix that leads elsewhere', { url, keyPrefix: 'lock/../other/' }],
    ['a lock-delay that is text', { url, lockDelayMs: 'soon' }],
    ['a negative lock-delay', { url, lockDelayMs: -1 }],
    ['a lock-delay that Consul would cut short', { url, lockDelayMs: 60_001 }],
    ['no connection for commands', { url, maxConnections: 1 }],
    ['a negative offset', { url, tokenOffset: -1 }],
    ['an offset that is text', { url, tokenOffset: 'five' }],
  ])('rejects %s, names the fix, and never shows a secret', (_, options) => {
    const rejection = expect.objectContaining({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringMatching(/^(?!.*secret).*Write/s),
    });
    expect(() => consulStore(options as ConsulStoreOptions)).toThrow(rejection);
  });

  it('rejects commands once it is closed', async () => {
    const store = consulStore({ url });
    await store.close();
    const claim = { key: 'a', ownerId: 'a', ttlMs: 1_000 };
    await expect(store.tryAcquire(claim, 100)).rejects.toThrow('closed');
    await expect(store.renew([claim], 100)).rejects.toThrow('closed');
    await expect(store.release({ ...claim, keepForMs: 0 }, 100)).rejects.toThrow('closed');
  });
});

describe('the name of a key', () => {
  it('consists of letters, digits, "_", "-" and dots in front of two hexadecimal digits', () => {
    expect(nameOf('lock/', 'invoice:42')).toBe('lock/invoice.3A42');
    expect(nameOf('lock/', '../другое?a=%2F')).toMatch(/^lock\/(?:[\w-]|\.[\dA-F]{2})+$/);
  });

  it('is unique', () => {
    const keys = [
      'a',
      'A',
      'a.',
      'a.2E',
      'a/b',
      'a.2Fb',
      'a%2Fb',
      '..',
      '.',
      'é',
      'e\u0301',
      '💶',
      'a\0',
      'a ',
    ];
    expect(new Set(keys.map((key) => nameOf('lock/', key))).size).toBe(keys.length);
  });
});

describe('responses of Consul', () => {
  const response = (status: number, body: string, index: number | null = null) => ({ status, body, index });

  it('report a missing key only with an index, since a 404 may come from a proxy', () => {
    expect(recordIn(response(404, '', 7))).toBeNull();
    expect(() => recordIn(response(404, '404 page not found'))).toThrow('HTTP status 404');
  });

  it.each([
    [403, 'Permission denied'],
    [429, 'Your IP is issuing too many concurrent connections'],
    [500, 'No cluster leader'],
    [503, ''],
  ])('with status %d are errors with their text', (status, body) => {
    const rejection = expect.objectContaining({
      name: 'ConsulError',
      status,
      message: expect.stringContaining(body),
    });
    expect(() => recordIn(response(status, body, 7))).toThrow(rejection);
    expect(() => transactionIn(response(status, body))).toThrow(rejection);
  });

  it('that deny part of a transaction are errors, and not a busy lock', () => {
    const errors = [{ OpIndex: 0, What: 'Permission denied' }];
    const forbidden = response(409, JSON.stringify({ Results: null, Errors: errors }));
    expect(() => transactionIn(forbidden)).toThrow('Permission denied');
    expect(() => transactionIn(response(409, '{"Results":null,"Errors":null}'))).toThrow('HTTP status 409');
  });

  it('are distinguished from those of other servers', () => {
    for (const body of ['<html>', '', '404 page not found']) {
      expect(() => transactionIn(response(200, body))).toThrow(
        expect.objectContaining({ status: undefined }),
      );
    }
  });

  it('show whether a key is a held lock, a leftover or foreign data', () => {
    const read = (rest: object) =>
      recordIn(response(200, JSON.stringify([{ CreateIndex: 5, ModifyIndex: 7, ...rest }])));
    const ours = Buffer.from('{"ownerId":"a"}').toString('base64');
    expect(read({ Value: ours, Session: 's' })).toMatchObject({
      ownerId: 'a',
      sessionId: 's',
      createIndex: 5,
    });
    expect(read({ Value: ours })).toMatchObject({ ownerId: 'a', sessionId: null, leftover: false });
    for (const Value of [ours, null, '']) {
      expect(read({ Value, LockIndex: 2 })).toMatchObject({
        sessionId: null,
        leftover: true,
        modifyIndex: 7,
      });
    }
    expect(read({ Value: 'eA==', LockIndex: 2 })).toMatchObject({ leftover: false });
    for (const Value of [null, 'eA==', 'bnVsbA==', 'eyJvd25lcklkIjo1fQ==']) {
      expect(read({ Value, Session: 's' })).toMatchObject({ ownerId: null, sessionId: 's' });
    }
  });
});

describe('the limits of sessions', () => {
  it.each([
    ["Invalid Session TTL '1', must be between [10s=24h0m0s]", { minMs: 10_000, maxMs: 86_400_000 }],
    ["Invalid Session TTL '1', must be between [200ms=24h0m0s]", { minMs: 200, maxMs: 86_400_000 }],
    ['Invalid Session TTL, and a text that nobody knows yet', { minMs: 10_000, maxMs: 86_400_000 }],
    ['No cluster leader', null],
  ])('are parsed from the rejection: %s', (message, limits) => {
    expect(limitsIn(new ConsulError(message, 500))).toEqual(limits);
    expect(limitsIn(new Error(message))).toBeNull();
  });

  it.each([
    ['10s', 10_000],
    ['1m30s', 90_000],
    ['1.5s', 1_500],
    ['500ms', 500],
    ['24h0m0s', 86_400_000],
    ['', NaN],
    ['5', NaN],
    ['-5s', NaN],
  ])('are Go durations: %s', (text, ms) => expect(durationMs(text)).toBe(ms));
});
