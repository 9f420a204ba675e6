import { inRotation } from '../support/rotation.js';
import type { Bank } from './bank.js';
import { adapterContract } from './contract.js';
import { librariesOn, prisma } from './libraries.js';
import { staleCommits } from './stale-commits.js';
import { endedSessions, innerCalls } from './transaction-rules.js';

for (const [name, library, kinds] of inRotation(librariesOn('postgres', 'mariadb'), 3))
  adapterContract(name, library, kinds, [innerCalls, endedSessions, staleCommits]);

adapterContract('the main client of Prisma', prisma, ['postgres'], [mainClient]);

function mainClient(bank: Bank): void {
  it('warns once of a write beside a transactional call, and of no correct use', async () => {
    const [{ idempotency, client }, { id }] = [await bank.replica(), await bank.account()];
    const warn = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
    bank.afterTest(async () => warn.mockRestore());
    const call = (key: string, work: (tx: unknown) => PromiseLike<unknown>) =>
      idempotency.runOnce(key, { transactional: true }, async ({ manager }) => void (await work(manager)));
    const warnings = () =>
      warn.mock.calls.map(([text]) => String(text)).filter((text) => text.includes('went past'));
    await call('correct', (tx) => client.read(tx, id).then(() => client.write(tx, id, 1)));
    await client.write(client.main, id, 2);
    expect(warnings()).toEqual([]);
    for (const key of ['first', 'second']) await call(key, () => client.write(client.main, id, 3));
    expect(warnings()).toEqual([expect.stringMatching(/^account\.update\(\) went past/i)]);
  });
}
