import { exportsOf } from '../guarantees/idempotency/payments/recipe-files.js';
import { HttpApp } from './idempotent/http-adapters.js';

let app: HttpApp;
afterEach(() => app.nest.close());

describe('the background task of docs/locks/locking.md', () => {
  it.each(['returns', 'throws'])(
    'responds with 202, and holds the lock until the task %s',
    async (ending) => {
      const { ExportsController } = await exportsOf('docs/locks/locking.md');
      app = await HttpApp.start('Express', { controllers: [ExportsController] });
      app.nest.get(ExportsController).writeExport = () => app.calls.run('written');
      if (ending === 'throws') app.calls.failWith = new Error('The disk is full');
      const isRunning = async () => JSON.parse((await app.send('/export', { method: 'GET' })).text).running;
      const finish = app.calls.close();

      expect(await isRunning()).toBe(false);
      const responses = await app.twice('/export');
      expect(responses.map(({ status }) => status)).toEqual([202, 409]);
      expect(await isRunning()).toBe(true);

      finish();
      while (await isRunning());
      expect((await app.send('/export')).status).toBe(202);
      expect(app.calls.count).toBe(2);
    },
  );
});

describe('the route of docs/idempotency/routes.md', () => {
  it('gives a retry the first response, without any module option', async () => {
    const { OrdersController } = await exportsOf('docs/idempotency/routes.md');
    app = await HttpApp.start('Express', { controllers: [OrdersController] });
    const [first, retry] = await app.twice('/orders', { key: '8e03978e', body: { item: 'lamp' } });
    expect(JSON.parse(first.text)).toEqual({ id: expect.any(String), item: 'lamp' });
    expect(retry).toMatchObject({ status: 201, text: first.text });
  });
});
