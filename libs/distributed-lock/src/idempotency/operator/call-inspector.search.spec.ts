import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';

it('finds a running call by a part of its key, without listing it as unfinished', async () => {
  const service = new IdempotencyService({ store: memoryIdempotencyStore(), namespace: 'shop' });
  const search = async (text: string) =>
    (await service.inspector.search(text, 20)).calls.map(({ key, record }) => `${key} ${record?.state}`);
  const look = async () => [
    await search('42'),
    await search('payment:42'),
    await search('43'),
    await service.unfinished(),
  ];

  const seen = await service.runOnce('payment:42', {}, (attempt) =>
    attempt.step('charge', {}, look, { onUnknown: 'reject' }),
  );

  expect(seen).toEqual([['payment:42 running'], ['payment:42 running'], [], []]);
  expect(await search('42')).toEqual([]);
  await service.close();
});
