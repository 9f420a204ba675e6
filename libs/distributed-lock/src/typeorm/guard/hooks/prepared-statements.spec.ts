import type { QueryRunner } from 'typeorm';

import { PreparedStatements } from './prepared-statements.js';

type Sent = string | { readonly name: string; readonly text: string };

/** One runner with a client that responds to its first statement with an error, and the others with 'done'. */
async function failingOnce(code: string) {
  const state = { inTransaction: false };
  const sent: Sent[] = [];
  const client = {
    query: async (statement: Sent): Promise<string> => {
      sent.push(statement);
      await Promise.resolve();
      if (sent.length === 1) throw Object.assign(new Error('refused'), { code });
      return 'done';
    },
  };
  const statements = new PreparedStatements(
    () => true,
    () => state.inTransaction,
  );
  await statements.intercept({} as QueryRunner, Promise.resolve(client));
  const send = (what: string): Promise<string> => client.query(`${what} ${statements.mark}`);
  return { state, sent, send, client, mark: statements.mark };
}

describe('a statement that the application passes as an object', () => {
  it('keeps its own name, and is not sent again', async () => {
    const { sent, client, mark } = await failingOnce('0A000');
    const statement = { name: 'own', text: `UPDATE ${mark}` };
    await expect(client.query(statement)).rejects.toThrow('refused');
    expect(sent).toEqual([statement]);
  });
});

describe('a statement with a name', () => {
  it.each(['0A000', '22P02', '42804'])(
    'is sent again without it when a column has changed: %s',
    async (code) => {
      const { sent, send } = await failingOnce(code);
      await expect(send('UPDATE')).resolves.toBe('done');
      expect(sent.map((each) => typeof each)).toEqual(['object', 'string']);
    },
  );

  it('is not sent again when its transaction is rolled back meanwhile, because it would autocommit', async () => {
    const { state, sent, send } = await failingOnce('0A000');
    state.inTransaction = true;
    const update = send('UPDATE');
    state.inTransaction = false;
    await expect(update).rejects.toThrow('refused');
    expect(sent).toHaveLength(1);
  });

  it('is the last one when the connection forgets names: each transaction would fail', async () => {
    const { state, sent, send } = await failingOnce('26000');
    state.inTransaction = true;
    await expect(send('UPDATE')).rejects.toThrow('refused');
    await send('UPDATE');
    await send('DELETE');
    expect(sent.map((each) => typeof each)).toEqual(['object', 'string', 'string']);
  });
});
