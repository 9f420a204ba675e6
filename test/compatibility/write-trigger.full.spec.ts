import { removeWriteTriggerSql } from 'nestjs-distributed-lock/orm';

import { Bank } from '../orm/bank.js';
import { driver } from '../orm/libraries.js';
import { install } from '../orm/write-trigger/outcome.js';
import { describeOnDatabases } from '../support/databases.js';
import { Replica } from './releases.js';
import type { Commands } from './write-trigger-process.js';

const APPLICATION = 'test/compatibility/write-trigger-process.ts';
let old: Replica<Commands>;
let present: Replica<Commands>;
beforeAll(() => {
  old = new Replica('0.8', APPLICATION);
  present = new Replica('present', APPLICATION);
});
afterAll(() => Promise.all([old.kill(), present.kill()]));

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'beside 0.8', (_start, dialect, kind) => {
  const bank = new Bank(kind, driver);
  const deposit = async (replica: Replica<Commands>) =>
    replica.do('deposit', bank.url, (await bank.account()).id);

  it('a fenced transaction sends no further statement', async () => {
    expect(await deposit(present)).toEqual(await deposit(old));
  });

  it('a trigger with a key replaces that of 0.8, and rejects 0.8 until it is removed', async () => {
    for (const sql of await old.do('triggerSql', dialect, 'account')) await bank.admin.query(sql);
    await expect(deposit(present)).rejects.toThrow('did not come through the guards');
    await install(bank, 'account', { key: 'account:<id>' });
    await deposit(present);
    await expect(deposit(old)).rejects.toThrow('UNFENCED_WRITE');
    for (const sql of removeWriteTriggerSql(dialect, 'account')) await bank.admin.query(sql);
    await deposit(old);
  });
});
