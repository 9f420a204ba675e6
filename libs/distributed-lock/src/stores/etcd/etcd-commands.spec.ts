import { EtcdCommands } from './etcd-commands.js';

const SIGNAL = new AbortController().signal;
const LEASES = ['1', '2', '3', '4', '5', '6', '7'];
const ENDED = '4';

/** A gateway that responds to at most `most` commands of one request. */
function gatewayWithLimit(most: number): { readonly requests: number[]; readonly commands: EtcdCommands } {
  const requests: number[] = [];
  const responseTo = ({ ID }: { readonly ID: string }): object => (ID === ENDED ? { ID } : { ID, TTL: '60' });
  const sendEach = (_path: string, batch: readonly object[]): Promise<object[]> => {
    requests.push(batch.length);
    return Promise.resolve((batch as { readonly ID: string }[]).slice(0, most).map(responseTo));
  };
  const send = (): Promise<object> => Promise.reject(new Error('no other command'));
  return { requests, commands: new EtcdCommands({ send, sendEach }) };
}

describe('renewals of leases on etcd', () => {
  it('are resent if the gateway gave no response for some, which have not expired', async () => {
    const { requests, commands } = gatewayWithLimit(3);
    expect(await commands.keepAlive(LEASES, SIGNAL)).toEqual([60, 60, 60, 0, 60, 60, 60]);
    expect(requests).toEqual([7, 4, 1]);
  });

  it('take one request if each gets a response', async () => {
    const { requests, commands } = gatewayWithLimit(100);
    await commands.keepAlive(LEASES, SIGNAL);
    expect(requests).toEqual([7]);
  });

  it('fail if none gets a response', async () => {
    const { requests, commands } = gatewayWithLimit(0);
    await expect(commands.keepAlive(LEASES, SIGNAL)).rejects.toThrow('returned none');
    expect(requests).toEqual([7]);
  });
});
