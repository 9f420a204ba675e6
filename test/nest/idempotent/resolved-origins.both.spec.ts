// The result that an operator enters for a stopped call has the origin of that call.
import { hash, randomUUID } from 'node:crypto';

import { aesGcmEncryption, IdempotencyService } from 'nestjs-distributed-lock';

import { TIMEOUT_MS } from '../../support/record-steps.js';
import { describeOnEachStore, type RecordPlace } from '../../support/stores.js';
import { BillingApp, EXPRESS, REFUSED, type Billing, type Sent } from './billing-app.js';
import { ANN } from './sender-rules.js';

const BOB: Sent = { login: { user: { id: 'bob' } } };
const inSession = (userId: string): Sent => ({ login: { session: { userId } } });
const withKey = (key: string): Sent => ({ ...ANN, headers: { 'idempotency-key': key } });
const withId = (requestId: string): Sent => ({ ...ANN, body: { requestId } });
const topUp = (billing: Billing, id: string) => billing.stoppingTopUp(id, 50);
const receipt = (billing: Billing, id: string) => billing.stoppingReceipt(id);

describeOnEachStore("an operator's result", (start) => {
  let records: RecordPlace;
  beforeAll(async () => (records = await start()));
  afterAll(() => records.stop());

  describe.each([
    ['in code', 'in plain text', 'has thrown'],
    ['in code', 'in plain text', 'was killed'],
    ['in code', 'encrypted', 'has thrown'],
    ['by command', 'in plain text', 'was killed'],
    ['by command', 'encrypted', 'has thrown'],
    ['by command', 'encrypted', 'was killed'],
  ])('that is entered %s and stored %s, for a call that %s,', (how, form, ending) => {
    const options = form === 'encrypted' ? { encryption: aesGcmEncryption([Buffer.alloc(32, 1)]) } : {};
    const isOriginKnown = form !== 'encrypted' || ending !== 'was killed';
    let app: BillingApp;
    let operator: IdempotencyService;
    let store: ReturnType<RecordPlace['connect']>;

    beforeAll(async () => {
      app = await BillingApp.start(EXPRESS, { store: records.connect(), ...options });
      store = records.connect();
      operator = new IdempotencyService({ store, namespace: 'billing', ...options });
      await operator.open();
    });
    afterAll(() => Promise.all([app.close(), operator.close()]));

    async function resolveAndSend(call: typeof topUp, first: Sent, later: Sent[], result?: string) {
      const name = randomUUID();
      await app.send((billing) => call(billing, name), first);
      const stopped = (await app.calls.unfinished())[0]!; // It waits for the note.
      // A killed process writes no note.
      if (ending === 'was killed')
        await store.forget(hash('sha256', `stopped ${stopped.id}`, 'base64url'), TIMEOUT_MS);

      if (how === 'in code') await operator.resolve(stopped, result);
      else {
        const { id, revision } = stopped;
        const change = { action: 'resolve', result: JSON.stringify(result), reason: 'checked' } as const;
        await operator.inspector.change({ key: id }, { revision, ...change });
      }
      const { results, runs } = await app.send((billing) => call(billing, name), ...later);
      expect(runs).toBe(0);
      return results;
    }

    it.each([
      ['no key', ANN, ANN],
      ['another Idempotency-Key', withKey('first'), withKey('second')],
      ['another id in its body', withId('first'), withId('second')],
    ])('does not confirm a second equal amount with %s', async (_, first, second) => {
      expect(await resolveAndSend(topUp, first, [second], 'paid')).toEqual([REFUSED]);
    });

    it.each([
      ['Idempotency-Key', withKey('first')],
      ['id in its body', withId('first')],
    ])('reaches a retry with the same %s, if its origin is known', async (_, sent) => {
      expect(await resolveAndSend(topUp, sent, [sent], 'paid')).toEqual([isOriginKnown ? 'paid' : REFUSED]);
    });

    it('reaches a redelivered webhook', async () => {
      expect(await resolveAndSend(topUp, {}, [{}], 'paid')).toEqual(['paid']);
    });

    it.each([
      ['request.user', ANN, BOB],
      ['a session', inSession('ann'), inSession('bob')],
    ])('reaches only its own user in %s, if its origin is known', async (_, own, other) => {
      const results = await resolveAndSend(receipt, own, [other, own], 'paid');
      expect(results).toEqual([isOriginKnown ? REFUSED : 'paid', 'paid']);
    });

    if (how === 'in code')
      it('reaches each user of a business key if it is empty', async () => {
        expect(await resolveAndSend(receipt, ANN, [BOB])).toEqual([undefined]);
      });
  });
});
