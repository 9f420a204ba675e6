import { ConsulError, type ConsulResponse, type ConsulRequest } from './consul-client.js';
import { ConsulCommands } from './consul-commands.js';

const signal = new AbortController().signal;

/** Commands for a fake agent that returns these responses in order. */
function commandsWith(...responses: Partial<ConsulResponse>[]): {
  commands: ConsulCommands;
  requests: ConsulRequest[];
} {
  const requests: ConsulRequest[] = [];
  const send = (request: ConsulRequest): Promise<ConsulResponse> => {
    requests.push(request);
    return Promise.resolve({ status: 200, body: '', index: null, ...responses.shift() });
  };
  return { commands: new ConsulCommands({ send, sendBlocking: send }), requests };
}

const rejected = (...places: number[]): Partial<ConsulResponse> => ({
  status: 409,
  body: JSON.stringify({
    Results: null,
    Errors: places.map((OpIndex) => ({ OpIndex, What: 'failed session check' })),
  }),
});
/** Consul's response for keys that this session holds. */
const heldBy = (Session: string, count: number): Partial<ConsulResponse> => {
  const record = { KV: { Session, CreateIndex: 5, ModifyIndex: 5 } };
  return { body: JSON.stringify({ Results: Array.from({ length: count }, () => record), Errors: null }) };
};

describe('commands of Consul', () => {
  it('treat a session as ended only if Consul itself reports it', async () => {
    const { commands } = commandsWith(
      { status: 404, body: "Session id 's-1' not found" },
      { status: 404, body: '404 page not found' },
      { status: 500, body: 'No cluster leader' },
      { body: '[{"ID":"s-1","TTL":"1500ms"}]' },
    );
    expect(await commands.renewSession('s-1', signal)).toBeNull();
    await expect(commands.renewSession('s-1', signal)).rejects.toThrow('404');
    await expect(commands.renewSession('s-1', signal)).rejects.toThrow('No cluster leader');
    expect(await commands.renewSession('s-1', signal)).toBe(1_500);
  });

  it('treat a key as held only in a transaction that succeeded, whichever keys a rejection names', async () => {
    const keys = ['a', 'b', 'c'].map((name) => ({ name, sessionId: 's' }));
    const { commands, requests } = commandsWith(rejected(0), rejected(1), heldBy('s', 1));
    expect([...(await commands.heldOf(keys, signal))]).toEqual([keys[1]]);
    expect(requests).toHaveLength(3);
    await expect(commandsWith(rejected(7)).commands.heldOf(keys, signal)).rejects.toThrow(
      'failed session check',
    );
  });

  it('respect the size limit of a transaction, and send none for no keys', async () => {
    const keys = Array.from({ length: 130 }, (_, i) => ({ name: `k${i}`, sessionId: 's' }));
    const { commands, requests } = commandsWith(heldBy('s', 64), heldBy('s', 64), heldBy('s', 2));
    expect((await commands.heldOf(keys, signal)).size).toBe(130);
    expect(requests.map(({ body }) => (body as unknown[]).length)).toEqual([64, 64, 2]);
    expect((await commands.heldOf([], signal)).size).toBe(0);
    expect(requests).toHaveLength(3);
  });

  it('reject the response to a blocking query if it has no index', async () => {
    const { commands } = commandsWith(
      { body: '[{"Session":"s","CreateIndex":5}]' },
      { status: 404, index: 0 },
      { status: 404, index: 7 },
    );
    const from = { index: 5, waitMs: 1 };
    await expect(commands.readChange('k', from, signal)).rejects.toThrow('query has no index');
    await expect(commands.readChange('k', from, signal)).rejects.toThrow('query has no index');
    expect(await commands.readChange('k', from, signal)).toEqual({ index: 7, free: true });
  });

  it.each([
    '<html>',
    '',
    '{}',
    '[]',
    'null',
    '5',
    '"x"',
    '[{}]',
    '[null]',
    '[{"TTL":"60000ms"}]',
    '{"Results":[],"Errors":null}',
    '{"Results":[{}],"Errors":null}',
    '{"Results":[{"KV":{"Session":"other","CreateIndex":5}}],"Errors":null}',
  ])('reject %s, which a proxy returns with status 200', async (body) => {
    const key = { name: 'k', sessionId: 's' };
    const calls: ((commands: ConsulCommands) => Promise<unknown>)[] = [
      (commands) => commands.read('k', signal),
      (commands) => commands.renewSession('s', signal),
      (commands) => commands.destroySession('s', signal),
      (commands) => commands.createSession({ name: 'k', ttlMs: 1, lockDelayMs: 0 }, signal),
      (commands) => commands.lock(key, 'a', null, signal),
      (commands) => commands.move({ ...key, sessionId: 'r' }, 'a', 's', signal),
      (commands) => commands.remove(key, signal),
      (commands) => commands.heldOf([key], signal),
    ];
    for (const send of calls)
      await expect(send(commandsWith({ body, index: 7 }).commands)).rejects.toThrow(ConsulError);
  });

  it('reject a created lock that another session holds', async () => {
    const body = JSON.stringify({ Results: [{ KV: { Session: 'other', CreateIndex: 5 } }], Errors: null });
    const { commands } = commandsWith({ body });
    await expect(commands.lock({ name: 'k', sessionId: 's' }, 'a', null, signal)).rejects.toThrow(
      'lacks its results',
    );
  });
});
