import { timedCall } from '../idempotency/steps/timed-call.js';

it('offers only what helps for a call that 0.6 has stopped as code-changed, also for a method without recover', async () => {
  const { run, charge, service, key, provider, reasons } = timedCall();
  await run((attempt) => charge(attempt).then(() => Promise.reject(new Error('the ledger is closed'))));
  await service.journals.send(async (journal, space) => {
    const [entry] = (await journal.list(space, '', 1, 1_000)).entries;
    const body = entry!.body.replace(
      '"call":{',
      '"call":{"waiting":{"reason":"code-changed","step":"charge"},',
    );
    await journal.put(space, { ...entry!, body, version: entry!.version + 1, forMs: 1_000 }, 1_000);
  });
  const [call] = await service.inspector.find({ key });
  expect(call).toMatchObject({ unfinished: { reason: 'code-changed' }, actions: ['recover', 'resolve'] });

  await service.inspector.change(
    { key },
    { action: 'recover', revision: call!.revision, reason: 'rolled back' },
  );
  await run(charge);
  expect([await reasons(), provider.keys.length]).toEqual([[], 1]);
});
