import { IdempotencyService, memoryIdempotencyStore } from 'nestjs-distributed-lock';

import { Provider, told, WITH_KEYS } from './provider.js';
import { collectWarnings } from './warnings.js';

const warnings = collectWarnings();

function shop() {
  const store = memoryIdempotencyStore();
  const provider = new Provider();
  const vault = { key: 'old', failures: 0 };
  const encryption = {
    encrypt: (text: string) => `${vault.key} ${Buffer.from(text).toString('base64')}`,
    decrypt(text: string) {
      if (vault.failures-- > 0) throw new Error('the vault is down');
      if (!text.startsWith(vault.key)) throw new Error('unknown key');
      return Buffer.from(text.slice(vault.key.length + 1), 'base64').toString();
    },
  };
  const calls = new IdempotencyService({ store, encryption, namespace: 'shop' });
  const pay = (card: string) =>
    calls.runOnce('payment:1', {}, ({ step }) => step('charge', { card }, provider.charge, WITH_KEYS));
  /** Leaves the count of one refusal as version 0.5 does: encrypted. */
  async function declineAsIn05() {
    const put = store.journal!.put.bind(store.journal);
    const spy = jest.spyOn(store.journal!, 'put').mockImplementation((space, write, timeoutMs) => {
      const body = write.isOpen ? write.body : `e${encryption.encrypt(write.body.slice(1))}`;
      return put(space, { ...write, body }, timeoutMs);
    });
    provider.faults.push('rate-limit');
    await told(pay('visa'));
    spy.mockRestore();
  }
  return { calls, provider, vault, pay, declineAsIn05 };
}

describe('after a rotation of the encryption key', () => {
  it('an invoice that had a decline is paid with the next provider key', async () => {
    const { pay, vault, provider } = shop();
    await told(pay('bad'));
    vault.key = 'new';
    expect([await told(pay('visa')), provider.keys[1], warnings]).toEqual([
      'ok',
      'shop:payment:1:charge#2',
      [],
    ]);
  });

  it('a count of refusals that version 0.5 has encrypted starts again, with a warning', async () => {
    const { pay, vault, provider, declineAsIn05 } = shop();
    await declineAsIn05();
    vault.key = 'new';
    expect([await told(pay('visa')), provider.keys[1]]).toEqual(['ok', 'shop:payment:1:charge']);
    expect(warnings).toEqual(['REFUSAL_COUNT_UNREADABLE']);
  });

  it('an unfinished call sends nothing, and its error names the key', async () => {
    const { pay, vault, provider, calls } = shop();
    provider.faults.push('timeout');
    await told(pay('visa'));
    vault.key = 'new';
    await expect(pay('visa')).rejects.toMatchObject({
      cause: { message: expect.stringMatching(/cannot be decrypted: unknown key\. Keep an old key/) },
    });
    expect([provider.keys.length, (await calls.unfinished()).length]).toEqual([1, 1]);
  });
});

describe('while the service behind the encryption fails', () => {
  it.each([
    [1, 'ok'],
    [100, 'STORE_UNAVAILABLE'],
  ])('%d times, an encrypted count of refusals is not dropped', async (failures, outcome) => {
    const { pay, vault, provider, declineAsIn05 } = shop();
    await declineAsIn05();
    vault.failures = failures;
    expect(await told(pay('visa'))).toBe(outcome);
    vault.failures = 0;
    expect([await told(pay('visa')), provider.keys]).toEqual([
      'ok',
      ['shop:payment:1:charge', 'shop:payment:1:charge#2'],
    ]);
  });
});
