// A replica whose payments ask the test at each point what happens to them next.
import { Socket } from 'node:net';

import { Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { type ClientSession, MongoClient } from 'mongodb';
import {
  type Attempt,
  CurrentAttempt,
  DistributedLockModule,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';

import { eventually } from '../../support/eventually.js';

let client: MongoClient;
let billing: Billing;
let tell: (...path: string[]) => Promise<string>;

/** The server gets the next commit of `session`. Its reply breaks the connection once the test has acted. */
function loseCommitReply(id: string, session: ClientSession): void {
  losing.set(Buffer.from(session.id!.id.buffer), id);
}
const losing = new Map<Buffer, string>();
Socket.prototype.write = new Proxy(Reflect.get(Socket.prototype, 'write'), {
  apply(write, socket: Socket, args: [Buffer]) {
    for (const [sessionId, id] of losing)
      if (args[0].includes('commitTransaction') && args[0].includes(sessionId) && losing.delete(sessionId))
        socket
          .unpipe()
          .once('data', () => void tell(id, 'commit').then(() => socket.destroy()))
          .resume();
    return Reflect.apply(write, socket, args);
  },
});

class Billing {
  @Idempotent('payment:<id>', { recover: true, leaseMs: 3_000, maxAttempts: 100 })
  @Locked('invoice:<id>', { ttlMs: 3_000 })
  async pay(id: string, @CurrentAttempt() attempt?: Attempt<ClientSession>) {
    // Nothing but the marker keeps a rerun from inserting an entry again.
    const enter = (kind: string, charge: string | null) =>
      attempt!.transaction(kind, async (session) => {
        await client.db().collection('ledger').insertOne({ id, kind, charge }, { session });
        if ((await tell(id, kind)) === 'lose the reply') loseCommitReply(id, session);
      });
    await enter('reserve', null);
    const charge = await attempt!.step('charge', id, (_, key) => tell(id, 'charge', key), {
      onUnknown: 'rerun',
      keyTtlMs: 3_600_000,
    });
    await enter('book', charge);
    return charge;
  }
}

const commands = {
  async open(url: string, testUrl: string) {
    tell = async (...path) =>
      (
        await fetch(testUrl, { method: 'POST', body: JSON.stringify(path), headers: { connection: 'close' } })
      ).text();
    client = await MongoClient.connect(url);
    const useFactory = (locks: LockService) =>
      new FencedMongoDatabase({ database: client, keys: ['invoice:<id>'], locks });
    @Module({
      imports: [DistributedLockModule.forRoot({ store: url, namespace: 'bank' })],
      providers: [Billing, { provide: FencedMongoDatabase, inject: [LockService], useFactory }],
    })
    class App {}
    billing = (await NestFactory.createApplicationContext(App, { logger: false, abortOnError: false })).get(
      Billing,
    );
  },

  /** Retries each payment, as a client does, and returns its charge. */
  pay: (ids: string[]) => Promise.all(ids.map((id) => eventually(() => billing.pay(id)))),
};
export type Commands = typeof commands;

process.on('disconnect', () => process.exit());
process.on('message', ([name, args]: [keyof Commands, unknown[]]) => {
  (Reflect.apply(commands[name], commands, args) as Promise<unknown>).then(
    (value) => process.send?.({ value }),
    (error) => process.send?.({ error: `${error.code ?? ''} ${error.message}` }),
  );
});
