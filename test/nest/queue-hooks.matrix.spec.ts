// What the boot does if a queue library lacks a private member that the shutdown needs.

import { AmqpConnection, AmqpConnectionManager } from '@golevelup/nestjs-rabbitmq';
import { getQueueToken } from '@nestjs/bull';
import { BullModule, BullRegistrar, Processor, WorkerHost } from '@nestjs/bullmq';
import type { ModuleMetadata } from '@nestjs/common';
import { Test, type TestingModule } from '@nestjs/testing';
import Bull from 'bull';
import { Queue, Worker } from 'bullmq';
import { DistributedLockModule } from 'nestjs-distributed-lock';

import { TESTED_VERSIONS } from '../../libs/distributed-lock/test/setup-internals.js';
import { Opened } from '../support/opened.js';
import { describeWithServers, startRedis, type RedisServer } from '../support/servers/index.js';

/** Acts like a version of the library that has another name for `member`. */
const hide = <T extends object>(object: T, member: string) => Object.assign(object, { [member]: undefined });

describeWithServers(['redis'], 'The hooks in queue libraries', () => {
  let server: RedisServer;
  let logged: string[];
  /** BullMQ 5 throws an uncaught error if it is closed while it connects. So `close()` waits for these. */
  const connecting: Promise<unknown>[] = [];

  beforeAll(async () => void (server = await startRedis()));
  beforeEach(() => void (logged = []));
  afterAll(() => server.stop());
  const opened = new Opened();
  afterEach(() => void Object.assign(BullModule, { queueClass: Queue, workerClass: Worker }));

  function bullMq(missing?: string, manualRegistration = false): ModuleMetadata {
    let worker: Worker | undefined;
    BullModule.queueClass = class extends Queue {
      constructor(...args: ConstructorParameters<typeof Queue>) {
        super(...args);
        connecting.push(this.waitUntilReady());
      }
    };
    BullModule.workerClass = class extends Worker {
      constructor(...args: ConstructorParameters<typeof Worker>) {
        super(...args);
        connecting.push(this.waitUntilReady());
        worker = missing === 'processFn' ? hide(this, missing) : this;
      }
    };
    @Processor('mails', { autorun: false })
    class Mails extends WorkerHost {
      async process() {}
    }
    const host = new Mails();
    if (missing === '_worker')
      Object.defineProperties(host, { _worker: { set() {} }, worker: { get: () => worker } });
    const options = { connection: { url: server.url }, extraOptions: { manualRegistration } };
    return {
      imports: [BullModule.forRoot(options), BullModule.registerQueue({ name: 'mails' })],
      providers: [{ provide: Mails, useValue: host }],
    };
  }

  function bull(missing?: string): ModuleMetadata {
    const queue = new Bull('letters', server.url);
    opened.atEnd(() => queue.close());
    const useValue = missing ? hide(queue, missing) : queue;
    return { providers: [{ provide: getQueueToken('letters'), useValue }] };
  }

  function golevelup(missing?: string): ModuleMetadata {
    const connection = new AmqpConnection({ uri: 'amqp://127.0.0.1' }); // it connects only in init()
    const useValue = new AmqpConnectionManager();
    useValue.addConnection(missing ? hide(connection, missing) : connection);
    return { providers: [{ provide: AmqpConnectionManager, useValue }] };
  }

  async function boot({ imports = [], providers }: ModuleMetadata) {
    const app = await Test.createTestingModule({
      imports: [DistributedLockModule.forRoot({ store: 'memory:' }), ...imports],
      providers,
    }).compile();
    const log = (message: unknown) => void logged.push(String(message));
    app.useLogger({ log() {}, warn: log, error: log });
    opened.atEnd(() => close(app));
    return app.init();
  }

  /**
   * Closes an application whose boot may have failed. It clears `initializationPromise` first, because `close()` would
   * otherwise rethrow the boot's error and close nothing.
   */
  async function close(app: TestingModule) {
    await Promise.all(connecting.splice(0));
    return Object.assign(app, { initializationPromise: undefined }).close();
  }

  describe.each([
    ['bullmq', 'processFn', bullMq],
    ['@nestjs/bullmq', '_worker', bullMq],
    ['bull', 'handlers', bull],
    ['@golevelup/nestjs-rabbitmq', 'wrapConsumer', golevelup],
  ])('%s', (library, member, application) => {
    const text = `This version of ${library} has no ${member}`;

    it(`boots in silence with ${member}`, async () => {
      await boot(application());
      expect(logged).toEqual([]);
    });

    it(`fails the boot without ${member}`, async () => {
      const booting = boot(application(member));
      await expect(booting).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringContaining(`[PACKAGE_UNSUPPORTED] ${text}`),
      });
      await expect(booting).rejects.toThrow(
        `Install ${library} ${TESTED_VERSIONS[library as keyof typeof TESTED_VERSIONS]}.`,
      );
    });
  });

  it('warns of a worker that is registered after the boot', async () => {
    const app = await boot(bullMq('processFn', true));
    expect(logged).toEqual([]);
    app.get(BullRegistrar).register();
    expect(logged).toEqual([expect.stringContaining('bullmq has no processFn')]);
  });

  it('needs no hooks in a worker that a test has mocked', async () => {
    const application = bullMq();
    BullModule.workerClass = class {
      async close() {}
    };
    await boot(application);
    expect(logged).toEqual([]);
  });

  it('needs no hooks in a queue that a test has mocked', async () => {
    const useValue = { add: jest.fn(), process: jest.fn(), emit: jest.fn() };
    await boot({ providers: [{ provide: getQueueToken('letters'), useValue }] });
    expect(logged).toEqual([]);
  });
});
