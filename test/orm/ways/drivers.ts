/* eslint-disable @typescript-eslint/no-explicit-any -- the table crosses packages whose types have nothing in common */
/* The ways to write and to stream on a connection of each driver, as its own manual shows them. */
import { once } from 'node:events';
import { Readable } from 'node:stream';
import { pipeline } from 'node:stream/promises';
import { promisify } from 'node:util';

import { from as copyFrom, to as copyTo } from 'pg-copy-streams';
import Cursor from 'pg-cursor';
import QueryStream from 'pg-query-stream';

export type Handle = any;

/** Takes its way while all is well, and returns the function that sets the balance of account `id`. */
export type Writer = (tx: Handle, id: number) => SetBalance | Promise<SetBalance>;
export type SetBalance = (balance: number) => PromiseLike<unknown>;
/** Streams the table `entry`. */
export type Reader = (tx: Handle) => AsyncIterable<unknown>;

export interface Ways {
  readonly writers: Readonly<Record<string, Writer>>;
  readonly readers?: Readonly<Record<string, Reader>>;
}

export const ALL_ENTRIES = 'SELECT id, note FROM entry ORDER BY id';

export const update = (id: number, balance: number | '?') =>
  `UPDATE account SET balance = ${balance} WHERE id = ${id}`;

/** A writer for a way that sends any SQL. */
export const sending =
  (send: (handle: Handle, sql: string) => PromiseLike<unknown>): Writer =>
  (handle, id) =>
  async (balance) =>
    await send(handle, update(id, balance));

export async function drain(rows: AsyncIterable<unknown>): Promise<unknown[]> {
  const all: unknown[] = [];
  for await (const row of rows) all.push(row);
  return all;
}

function called(send: (done: (error: Error | null, result?: unknown) => void) => unknown): Promise<Handle> {
  return new Promise((resolve, reject) => send((error, result) => (error ? reject(error) : resolve(result))));
}

async function* rowsOfCursor(client: Handle, sql: string) {
  const cursor = client.query(new Cursor(sql));
  try {
    for (let rows; (rows = await cursor.read(50)).length > 0;) yield* rows;
  } finally {
    await cursor.close();
  }
}

/** A reader that stops early must discard the rest, because the server cannot be told to stop. */
async function* linesOfCopy(client: Handle) {
  const copy = client.query(copyTo(`COPY (${ALL_ENTRIES}) TO STDOUT`));
  let rest = '';
  try {
    for await (const chunk of copy.iterator({ destroyOnReturn: false })) {
      const lines = (rest + String(chunk)).split('\n');
      rest = lines.pop()!;
      yield* lines;
    }
  } finally {
    copy.on('error', () => undefined).resume();
  }
}

const withCallback = sending((connection, sql) => called((done) => connection.query(sql, done)));
const withPromise = sending((connection, sql) => connection.query(sql));

/** As a hook of the pool would, it adds a method that is bound to the real connection. A getter finds that behind a view. */
const withHelper: Writer = (connection, id) => {
  const get = function (this: Handle) {
    return promisify(this.query).bind(this);
  };
  Object.defineProperty(connection, 'ask', { get, configurable: true });
  return async (balance) => connection.ask(update(id, balance));
};

export const PG: Ways = {
  writers: {
    'an added helper': withHelper,
    'query()': withPromise,
    'query() with a callback': withCallback,
    'a Query object': sending((client, sql) => once(client.query(new client.constructor.Query(sql)), 'end')),
    'a cursor': sending((client, sql) => drain(rowsOfCursor(client, `${sql} RETURNING id`))),
    'a QueryStream': sending((client, sql) => drain(client.query(new QueryStream(`${sql} RETURNING id`)))),
    // A trigger of `posting` sets the balance.
    COPY: (client, id) => async (balance) =>
      pipeline(Readable.from([`${id}\t${balance}\n`]), client.query(copyFrom('COPY posting FROM STDIN'))),
  },
  readers: {
    'a cursor': (client) => rowsOfCursor(client, ALL_ENTRIES),
    'a QueryStream': (client) => client.query(new QueryStream(ALL_ENTRIES)),
    COPY: linesOfCopy,
  },
};

const preparedWithCallback: Writer = async (connection, id) => {
  const statement = await called((done) => connection.prepare(update(id, '?'), done));
  return (balance) => called((done) => statement.execute([balance], done));
};

export const MYSQL2_PROMISE: Ways = {
  writers: {
    'query()': withPromise,
    'execute()': sending((connection, sql) => connection.execute(sql)),
    'prepare()': async (connection, id) => {
      const statement = await connection.prepare(update(id, '?'));
      return (balance) => statement.execute([balance]);
    },
  },
};

export const MYSQL2: Ways = {
  writers: {
    'an added helper': withHelper,
    'query()': withCallback,
    'execute()': sending((connection, sql) => called((done) => connection.execute(sql, done))),
    'query() with events': sending((connection, sql) => once(connection.query(sql), 'end')),
    'stream()': sending((connection, sql) => drain(connection.query(sql).stream())),
    'prepare()': preparedWithCallback,
    ...through('promise()', (connection) => connection.promise(), MYSQL2_PROMISE).writers,
  },
  readers: { 'stream()': (connection) => connection.query(ALL_ENTRIES).stream() },
};

/** The driver's manual asks for `close()` if the reader stops early. */
async function* rowsOfMariadb(connection: Handle) {
  const rows = connection.queryStream(ALL_ENTRIES);
  try {
    yield* rows;
  } finally {
    rows.close();
  }
}

export const MARIADB: Ways = {
  writers: {
    'an added helper': withHelper,
    'query()': withCallback,
    'execute()': sending((connection, sql) => called((done) => connection.execute(sql, done))),
    'batch()': (connection, id) => (balance) =>
      called((done) => connection.batch(update(id, '?'), [[balance], [balance]], done)),
    'queryStream()': sending((connection, sql) => drain(connection.queryStream(sql))),
    'prepare()': preparedWithCallback,
  },
  readers: { 'queryStream()': rowsOfMariadb },
};

export const MARIADB_PROMISE: Ways = {
  writers: {
    ...MYSQL2_PROMISE.writers,
    'batch()': (connection, id) => (balance) => connection.batch(update(id, '?'), [[balance], [balance]]),
    'queryStream()': MARIADB.writers['queryStream()']!,
  },
  readers: MARIADB.readers,
};

/** The ways of the object that `reach` finds in a transaction. */
export function through(name: string, reach: (tx: Handle) => unknown, { writers, readers = {} }: Ways): Ways {
  const renamed = <Way>(ways: Record<string, Way>, wrap: (way: Way) => Way) =>
    Object.fromEntries(Object.entries(ways).map(([own, way]) => [`${name}, ${own}`, wrap(way)]));
  return {
    writers: renamed<Writer>(writers, (writer) => async (tx, id) => writer(await reach(tx), id)),
    readers: renamed<Reader>(
      readers,
      (reader) =>
        async function* (tx) {
          yield* reader(await reach(tx));
        },
    ),
  };
}

export function combined(...all: Ways[]): Ways {
  return {
    writers: Object.assign({}, ...all.map(({ writers }) => writers)),
    readers: Object.assign({}, ...all.map(({ readers }) => readers)),
  };
}
