// The rules of docs/internals/hooks.md, for the long-lived hooks in each package.

import { NEST_PATCHES, patch } from './patches.js';

import mongoose from 'mongoose';
import { fencedBy } from 'nestjs-distributed-lock/mongodb';

import { Bank } from '../orm/bank.js';
import { driver } from '../orm/libraries.js';
import { Opened } from '../support/opened.js';
import { describeWithServers, type MongoReplicaSet, startMongoReplicaSet } from '../support/servers/index.js';
import {
  mongooseModel,
  MYSQL_CLIENTS,
  POSTGRES_CLIENTS,
  transactionHost,
  typeOrm,
  withAdapter,
} from './database-scenes.js';
import {
  amqpConnection,
  bull,
  bullMq,
  cronJob,
  exceptionFilter,
  fieldResolver,
  gateway,
  nestClasses,
} from './nest-scenes.js';
import type { StartScene, Untyped } from './scene.js';

interface Hook {
  readonly object: Untyped;
  readonly name: string;
  /** Where the method comes from: the prototype of the object's class, or else the object itself. */
  readonly source: Untyped;
}

function describeRules(title: string, startScene: StartScene, { keepsOwnMethod = false } = {}): void {
  describe(`in ${title}`, () => {
    const opened = new Opened();
    afterEach(() => jest.restoreAllMocks());

    async function start(beforeLibrary?: (hook: Hook) => unknown) {
      const hooks: Hook[] = [];
      const scene = await startScene((object, ...names) => {
        for (const name of names) {
          const hook = {
            object,
            name,
            source: Object.hasOwn(object, name) ? object : Object.getPrototypeOf(object),
          };
          hooks.push(hook);
          beforeLibrary?.(hook);
        }
      }, opened);
      expect(hooks).not.toEqual([]);
      return { ...scene, hooks, methods: () => hooks.map(({ object, name }) => object[name]) };
    }

    it('run an earlier wrapper', async () => {
      const patches: typeof NEST_PATCHES = [];
      const { use } = await start(({ object, name }) =>
        patches.push(
          NEST_PATCHES.find((one) => one.object === object && one.name === name) ?? patch(object, name),
        ),
      );
      for (const one of patches) one.calls = 0;
      await use();
      expect(namesOf(patches.filter(({ calls }) => calls === 0))).toEqual([]);
      const unhooked = patches.filter(({ object, name, method }) => object[name] === method);
      expect(namesOf(unhooked)).toEqual(keepsOwnMethod ? namesOf(patches) : []);
    });

    it('run a later patch of the class', async () => {
      const { use, hooks } = await start();
      const patches = hooks.map(({ object, name, source }) =>
        patch(source, name, source === object ? undefined : object),
      );
      await use().finally(() => patches.forEach(({ remove }) => remove()));
      expect(namesOf(patches.filter(({ calls }) => calls === 0))).toEqual([]);
    });

    it('let a test restore an earlier spy on the class, and a later one on the object', async () => {
      const earlier: jest.SpyInstance[] = [];
      const { use, hooks, methods } = await start(
        ({ object, name, source }) => source !== object && earlier.push(jest.spyOn(source, name)),
      );
      const before = methods();
      for (const spy of earlier) spy.mockRestore();
      const spies = hooks.map(({ object, name }) => ({ name, spy: jest.spyOn(object, name) }));
      await use();
      expect(namesOf(spies.filter(({ spy }) => spy.mock.calls.length === 0))).toEqual([]);
      jest.restoreAllMocks();
      expect(methods()).toEqual(before);
      await use();
    });

    it('get no layer from a second application', async () => {
      const { use, startSecond, methods } = await start();
      const before = methods();
      await startSecond();
      await use();
      expect(methods()).toEqual(before);
    });
  });
}

const namesOf = (methods: readonly { name: string }[]) => methods.map(({ name }) => name);

describe('The hooks', () => {
  describeRules("Nest's classes", nestClasses);
  describeRules('an exception filter', exceptionFilter, { keepsOwnMethod: true });
  describeRules('a cron job', cronJob);
  describeRules('a gateway', gateway);
  describeRules('a GraphQL field', fieldResolver);
  describeRules('an AmqpConnection', amqpConnection);
  describeRules('TypeORM and libsql', typeOrm);

  it('leave a Mongoose field named "save" alone', () => {
    const odm = new mongoose.Mongoose({ autoCreate: false, autoIndex: false });
    const schema = new odm.Schema({ save: Number }, { suppressReservedKeysWarning: true });
    const Offer = odm.model('Offer', schema.plugin(fencedBy('offer:<id>', { observe: true })));
    expect(new Offer({ save: 5 }).save).toBe(5);
  });
});

describeWithServers(['redis'], 'The hooks', () => {
  describeRules('a worker of BullMQ', bullMq);
  describeRules('a queue of Bull', bull);
});

describeWithServers(['postgres'], 'The hooks', () => {
  const bank = new Bank('postgres', driver);
  describeRules('nestjs-cls', transactionHost(bank));
  for (const [title, open] of Object.entries(POSTGRES_CLIENTS)) describeRules(title, withAdapter(bank, open));
});

describeWithServers(['mariadb'], 'The hooks', () => {
  const bank = new Bank('mariadb', driver);
  for (const [title, open] of Object.entries(MYSQL_CLIENTS)) describeRules(title, withAdapter(bank, open));
});

describeWithServers(['mongodb'], 'The hooks', () => {
  let set: MongoReplicaSet;
  beforeAll(async () => void (set = await startMongoReplicaSet()));
  afterAll(() => set.stop());
  const url = () => set.url;
  describeRules('a Mongoose model', mongooseModel(url, { observe: false }));
  describeRules('an observed Mongoose model', mongooseModel(url, { observe: true }));
});
