import { timedCall } from '../steps/timed-call.js';

it('offers only what helps after a change of the code, also for a method without recover', async () => {
  const { run, charge, service, key, provider, reasons } = timedCall({ strict: '0.6' });
  await run((attempt) => charge(attempt).then(() => Promise.reject(new Error('the ledger is closed'))));
  await run((attempt) => charge(attempt, 'visa', 'renamed'));
  const [call] = await service.inspector.find({ key });
  expect(call).toMatchObject({ unfinished: { reason: 'code-changed' }, actions: ['recover', 'resolve'] });

  await service.inspector.change(
    { key },
    { action: 'recover', revision: call!.revision, reason: 'rolled back' },
  );
  await run(charge);
  expect([await reasons(), provider.keys.length]).toEqual([[], 1]);
});
