// test/nest/locked-responses.spec.ts sends such bodies through Nest.
import { gate, lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import { LockedBody } from './locked-body.js';

/** A body that is in the middle of a step, which a cancellation must wait for. */
async function busyBody() {
  const step = gate();
  const lease = await lockBench().locks.acquire('report');
  const body = new LockedBody(new Response(new ReadableStream({ cancel: () => step.passed })), lease);
  return { body, lease, endStep: step.open };
}

describe('a body that is busy', () => {
  it('is broken off as soon as its lock is lost', async () => {
    const { body, lease, endStep } = await busyBody();
    const text = outcomeOf(body.response.text());
    lease.hold.lose('taken-over');
    expect(await Promise.race([text, settled()])).toMatchObject({ code: 'LEASE_LOST' });
    endStep();
  });

  it('ends only after its step, also if both its client and its request give it up', async () => {
    const { body, endStep } = await busyBody();
    const ended = jest.fn();
    void body.ended.then(ended);
    body.fail(new Error('The client has gone.'));
    body.fail(new Error('The response has ended.'));
    await settled();
    expect(ended).not.toHaveBeenCalled();
    endStep();
    await body.ended;
  });
});
