// Follows "A review form" in docs/fencing/typeorm.md.
import { DataSource, EntityManager } from 'typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { exportsOf } from '../payments/recipe-files.js';
import { boot } from '../payments/shop.js';

describeOnDatabases(['sqlite', 'postgres'], 'The review form', (_, kind) => {
  it('saves with the newest token, and responds to an old one with 409', async () => {
    const { Account, Reviews } = await exportsOf('docs/fencing/typeorm.md');
    const { app, db, lines } = await boot({
      kind,
      entities: [Account],
      seed: ({ manager }) => manager.insert(Account, { id: 1, balance: 100 }),
      controllers: [Reviews],
      providers: [
        { provide: EntityManager, inject: [DataSource], useFactory: ({ manager }: DataSource) => manager },
      ],
    });
    await app.listen(0, '127.0.0.1');
    const url = `${await app.getUrl()}/reviews`;
    const review = async () => ((await (await fetch(`${url}/1`)).json()) as { token: string }).token;
    const submit = async (form: Record<string, string>, id = 1) =>
      (await fetch(`${url}/${id}`, { method: 'POST', body: new URLSearchParams(form) })).status;

    const [old, newest] = [await review(), await review()];
    expect({
      newest: await submit({ balance: '200', token: newest }),
      repeated: await submit({ balance: '200', token: newest }),
      old: await submit({ balance: '300', token: old }),
      ofOtherAccount: await submit({ balance: '300', token: newest }, 2),
      malformed: await submit({ balance: '300', token: `${newest}x` }),
      tooLarge: await submit({ balance: '300', token: '9'.repeat(16) }),
      missing: await submit({ balance: '300' }),
    }).toEqual({
      newest: 201,
      repeated: 201,
      old: 409,
      ofOtherAccount: 409,
      malformed: 400,
      tooLarge: 400,
      missing: 400,
    });
    expect(await db.manager.find(Account)).toMatchObject([{ id: 1, balance: 200 }]);

    lines.length = 0;
    expect(await submit({ balance: '300', token: await review() })).toBe(201);
    expect([await db.manager.find(Account), lines]).toMatchObject([[{ balance: 300 }], []]);
  });
});
