// test/guarantees/operations/forgetting-many.matrix.spec.ts has the selections of real stores.
import { CallSelection } from './call-selection.js';
import type { CallView } from './call-view.js';

it('a selection stops at an outage, and says that more calls may be forgotten than it reports', async () => {
  const begunAt = '2026-03-01T06:00:00.000Z';
  const calls = Array.from(
    { length: 25 },
    (_, i) => ({ id: `${i}`, key: `payment:${i}`, begunAt }) as CallView,
  );
  const forget = jest.fn(({ id }: CallView) =>
    id === '3' ? Promise.reject(new Error('timeout')) : Promise.resolve(true),
  );
  const selection = new CallSelection({ list: async () => calls, forget, report: async () => undefined });
  const scope = { text: 'payment' };
  const { revision } = await selection.select(scope);
  expect(await selection.forget(scope, { revision, reason: 'Not on the statement' })).toMatchObject({
    outcome: 'partial',
    message: expect.stringMatching(/^9 of 25 .* up to 10 more may be forgotten/),
  });
  expect(forget).toHaveBeenCalledTimes(10);
});
