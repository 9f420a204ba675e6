import type { EntityManager } from 'typeorm';

import { describeOnEachDatabase } from '../../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { Owners, type Owner } from '../../../support/owners.js';
import { waitingSessionsOf } from '../../../support/waiting-sessions.js';
import { orders, Stage, type ReadModifyWrite } from './interleavings-steps.js';

const labelsOf = (manager: EntityManager, id: string) =>
  manager.createQueryBuilder().relation(Invoice, 'labels').of(id);

/** Each path advances a state. `states` has it after zero, one and two serial writes. */
const PATHS: Record<string, ReadModifyWrite & { readonly states: readonly string[] }> = {
  'upsert()': {
    states: ['0', '1', '2'],
    read: async (manager, id) => String((await manager.findOneByOrFail(Invoice, { id })).paid),
    write: (manager, id, seen) => manager.upsert(Invoice, { id, paid: Number(seen) + 1 }, ['id']),
  },
  'delete()': {
    states: ['2', '1', '0'],
    read: async (manager, id) => String(await manager.countBy(InvoiceLine, { invoice: { id } })),
    write: (manager, id, seen) => manager.delete(InvoiceLine, { invoice: { id }, text: seen }),
  },
  'softDelete() and restore()': {
    states: ['1', '0', '1'],
    read: async (manager, id) => String(await manager.countBy(Invoice, { id })),
    write: (manager, id, seen) => manager[seen === '1' ? 'softDelete' : 'restore'](Invoice, id),
  },
  'relation().remove() and add()': {
    states: ['1', '0', '1'],
    read: async (manager, id) => String((await labelsOf(manager, id).loadMany()).length),
    write: (manager, id, seen) => labelsOf(manager, id)[seen === '1' ? 'remove' : 'add']('a'),
  },
};
const DEFAULT_LEVEL = {
  sqlite: 'SERIALIZABLE',
  postgres: 'READ COMMITTED',
  mysql: 'REPEATABLE READ',
} as const;

describeOnEachDatabase('All 35 interleavings of two owners', (start, dialect) => {
  let owners: Owners;
  let control: Owner;
  let stage: Stage;
  let lastId = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    control = await owners.add({ plain: true });
    await control.repository(Label).insert({ name: 'a' });
    stage = new Stage(
      owners,
      { A: await owners.add(), B: await owners.add() },
      waitingSessionsOf(dialect, control.dataSource),
    );
  });
  afterAll(() => owners.stop());

  it.each(Object.entries(PATHS))(
    'leave the state of a serial run with %s',
    async (_name, path) => {
      const play = async (order: string, guards: boolean) => {
        const id = `${++lastId}`;
        await control
          .repository(Invoice)
          .save({ id, labels: [{ name: 'a' }], lines: [{ text: '1' }, { text: '2' }] });
        return stage.play(
          order,
          { isolation: DEFAULT_LEVEL[dialect], reads: 'before', begins: 'transaction()', guards, path },
          id,
        );
      };
      expect(await play('AABBBBAA', false)).toMatchObject({ committed: 'AB', row: path.states[1] }); // the lost update
      for (const order of orders()) {
        const played = await play(order, true);
        expect([
          { committed: 'AB', row: path.states[2], failures: [] },
          { committed: 'B', row: path.states[1], failures: ['FENCED_OUT'] },
        ]).toContainEqual(played);
      }
    },
    120_000,
  );
});
