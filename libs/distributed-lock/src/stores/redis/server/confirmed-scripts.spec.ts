import { sendConfirmed } from './confirmed-scripts.js';
import type { RedisClient, RedisConnection, ScriptAndWait } from './connection.js';

type Responses = [Error | null, unknown][] | null;

const REQUEST: ScriptAndWait = {
  command: 'eval',
  text: 'return 7',
  keys: ['order:7'],
  args: ['owner'],
  minReplicas: 2,
  waitMs: 500,
};
const RAN: [null, number] = [null, 7];

describe('A script that waits for replicas', () => {
  describe('on a single server', () => {
    function send(responses: Responses) {
      const pipeline = jest.fn(() => ({ exec: async () => responses }));
      const client = { pipeline } as unknown as RedisClient;
      return { pipeline, reply: sendConfirmed({} as RedisConnection, client, REQUEST) };
    }

    it('shares one pipeline with its WAIT, and reports how many replicas have confirmed', async () => {
      const { pipeline, reply } = send([RAN, [null, 1]]);
      expect(await reply).toEqual({ reply: 7, replicas: 1 });
      expect(pipeline.mock.calls).toEqual([
        [
          [
            ['eval', 'return 7', 1, 'order:7', 'owner'],
            ['wait', 2, 500],
          ],
        ],
      ]);
    });

    it('fails with the error of WAIT, although the script has run', async () => {
      const denied = new Error("NOPERM User app has no permissions to run the 'wait' command");
      await expect(send([RAN, [denied, undefined]]).reply).rejects.toBe(denied);
    });

    it.each<[string, Responses]>([
      ['no response', null],
      ['only one response', [RAN]],
    ])('fails if the pipeline has %s', async (_, responses) => {
      await expect(send(responses).reply).rejects.toThrow('did not respond to both commands');
    });
  });

  it('follows eight redirections of a cluster, and then fails with the last one', async () => {
    let sent = 0;
    const exec = async (): Promise<Responses> => [
      ++sent < 100 ? [new Error(`MOVED ${sent} node:6379`), undefined] : RAN,
      [null, 2],
    ];
    const link = { pipelineOnNode: () => ({ exec }) } as unknown as RedisConnection;
    const client = { eval: async () => REQUEST.keys } as unknown as RedisClient;
    await expect(sendConfirmed(link, client, REQUEST)).rejects.toThrow('MOVED 9 ');
    expect(sent).toBe(9);
  });
});
