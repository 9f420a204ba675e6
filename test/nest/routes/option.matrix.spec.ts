import type { Readable } from 'node:stream';

import { type CallHandler, Controller, Inject, Module, Post, UseInterceptors } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { FileInterceptor } from '@nestjs/platform-express';
import { ApiHeader, DocumentBuilder, SwaggerModule } from '@nestjs/swagger';
import { Test } from '@nestjs/testing';
import { DistributedLockModule, Idempotent, Locked, memoryStore } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { concat, defer, Observable } from 'rxjs';

import { freePort } from '../../support/servers/free-port.js';
import { Calls, problemOf } from '../idempotent/http-adapters.js';
import { send } from './api-behaviour.js';
import { Applications, OF_ANN, runsOf } from './applications.js';

const Wrapped = (forwarded: number) => (_owner: object, _name: string, descriptor: PropertyDescriptor) => {
  const method = descriptor.value;
  descriptor.value = function (...args: unknown[]) {
    return method.apply(this, args.slice(0, forwarded));
  };
};

/** A storage engine of multer that keeps nothing on this machine. */
const storage = {
  _handleFile: (_: unknown, { stream }: { stream: Readable }, done: (error: null, file: object) => void) =>
    stream.resume().on('end', () => done(null, { location: 'bucket/1' })),
  _removeFile() {},
};

@Controller()
class Shop {
  constructor(@Inject(Calls) private readonly calls: Calls) {}

  @Post('plain')
  plain() {
    return this.calls.run('done');
  }

  @Post('locked')
  @Locked('stock', { waitMs: 0 })
  locked() {
    return this.calls.run('done');
  }

  @Post('fallback')
  @Locked('stock', { waitMs: 0, onBusy: () => 'busy' })
  fallback() {
    return this.calls.run('done');
  }

  @Post('wrapped-fallback')
  @Wrapped(Infinity)
  @Locked('stock', { waitMs: 0, onBusy: () => 'busy' })
  wrappedFallback() {
    return this.calls.run('done');
  }

  @Post('dropping')
  @Wrapped(0)
  @Locked('stock', { waitMs: 0 })
  dropping() {
    return this.calls.run('done');
  }

  @Post('dropping-fallback')
  @Wrapped(0)
  @Locked('stock', { waitMs: 0, onBusy: () => 'busy' })
  droppingFallback() {
    return this.calls.run('done');
  }

  @Post('locked-stream')
  @Locked('stock')
  lockedStream(): Observable<string> {
    return defer(() => this.calls.run('done'));
  }

  @Post('repeated')
  @UseInterceptors({ intercept: (_: unknown, next: CallHandler) => concat(next.handle(), next.handle()) })
  repeated(...args: unknown[]) {
    return this.calls.run(args);
  }

  @Post('public')
  @Idempotent({ required: false, caller: 'anybody' })
  subscribe() {
    return this.calls.run('done');
  }

  @Post('upload')
  @UseInterceptors(FileInterceptor('file', { storage }))
  upload() {
    return this.calls.run('done');
  }
}

describe('idempotentRoutes', () => {
  const apps = new Applications('Express');

  it.each([
    ['/locked', { status: 423 }],
    ['/dropping', { status: 423 }],
    ['/fallback', { text: 'busy' }],
    ['/wrapped-fallback', { text: 'busy' }],
    ['/dropping-fallback', { text: 'busy' }],
  ])('stores nothing while the lock of %s is busy, and replays without the lock', async (path, busy) => {
    const app = await apps.start([Shop]);
    const release = await LockTesting.holdElsewhere('stock');
    expect(await app.send(path, OF_ANN)).toMatchObject(busy);
    await release();
    expect(await runsOf(app, path)).toBe(1);
    await LockTesting.holdElsewhere('stock');
    expect((await app.send(path, OF_ANN)).text).toBe('done');
  });

  it('passes no hidden argument if an interceptor calls the handler again', async () => {
    expect((await (await apps.start([Shop])).send('/repeated')).text).toBe('[]');
  });

  it('runs a locked stream, an upload to external storage and a guest unprotected', async () => {
    const app = await apps.start([Shop]);
    expect([await runsOf(app, '/locked-stream'), await runsOf(app, '/plain', { key: 'k' })]).toEqual([2, 2]);
    expect((await send(await app.nest.getUrl(), 'POST /upload', { key: 'k', user: 'ann' })).status).toBe(201);
    expect(apps.warned('CLIENT_KEY_IGNORED')).toEqual(['Shop.lockedStream', 'Shop.plain', 'Shop.upload']);
  });

  it("protects a guest if the route or the module has caller: 'anybody'", async () => {
    expect(await runsOf(await apps.start([Shop]), '/public', { key: 'k' })).toBe(1);
    expect(
      await runsOf(await apps.start([Shop], { idempotency: { caller: 'anybody' } }), '/plain', { key: 'k' }),
    ).toBe(1);
  });

  it('rejects an invalid key, and a user whom caller cannot name', async () => {
    const app = await apps.start([Shop], { idempotency: { caller: ({ user }) => user.sub } });
    expect(problemOf(await app.send('/plain', { ...OF_ANN, key: ['a', 'b'] }))).toMatchObject({ sent: 400 });
    expect(problemOf(await app.send('/plain', OF_ANN))).toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
    expect(app.calls.count).toBe(0);
  });

  it("protects controllers that Nest's option instrument has put behind a proxy", async () => {
    const traced = (method: () => unknown, instance: object) =>
      Object.setPrototypeOf((...args: []) => method.apply(instance, args), method);
    const get = (instance: object, name: string | symbol) => {
      const value = Reflect.get(instance, name);
      return typeof value === 'function' && name !== 'constructor' ? traced(value, instance) : value;
    };
    const instanceDecorator = (one: unknown) => (one instanceof Shop ? new Proxy(one, { get }) : one);
    @Module({
      imports: [LockTesting.module({ idempotentRoutes: true, idempotency: { caller: 'anybody' } })],
      controllers: [Shop],
      providers: [Calls],
    })
    class Root {}
    const app = await NestFactory.create(Root, {
      instrument: { instanceDecorator },
      logger: false,
      abortOnError: false,
    });
    apps.opened.atEnd(() => app.close());
    await app.listen(0, '127.0.0.1');
    for (const path of ['/plain', '/locked', '/plain', '/locked'])
      expect((await send(await app.getUrl(), `POST ${path}`, { key: 'k' })).text).toBe('done');
    expect(app.get(Calls).count).toBe(2);
  });

  it('reads the key from another header', async () => {
    const app = await apps.start([Shop], { options: { idempotentRoutes: { header: 'X-Key' } } });
    expect(await runsOf(app, '/plain', { headers: { 'x-user': 'ann', 'x-key': 'k' } })).toBe(1);
  });

  it("describes the routes in Nest's preview mode, and keeps a header that a controller declares", async () => {
    @Controller('own')
    @ApiHeader({ name: 'idempotency-key', description: 'own' })
    class Own extends Shop {}
    @Module({
      imports: [DistributedLockModule.forRoot({ idempotentRoutes: true })],
      controllers: [Shop, Own],
      providers: [Calls],
    })
    class Root {}
    const app = await NestFactory.create(Root, { preview: true, logger: false, abortOnError: false });
    const { paths } = SwaggerModule.createDocument(app, new DocumentBuilder().build());
    expect(paths['/plain']?.post?.parameters).toMatchObject([{ name: 'Idempotency-Key' }]);
    expect(paths['/own/plain']?.post?.parameters).toMatchObject([{ description: 'own' }]);
  });

  it.each([
    [{ idempotentRoutes: ['/login'] }, 'true, false or an object'],
    [{ idempotentRoutes: { header: 'a key' } }, 'Write a header name'],
    [{ idempotentRoutes: { required: true } }, 'required'],
    [{ idempotentRoutes: true, store: () => memoryStore() }, 'needs a store'],
  ])('fails the boot with %j', async (options, message) => {
    await expect(apps.start([], { options: options as never })).rejects.toThrow(message);
  });

  it("fails the boot without a reachable store, also with onUnavailable: 'run'", async () => {
    const store = `redis://127.0.0.1:${await freePort()}`;
    const options = { store, bootWaitMs: 200, idempotentRoutes: { onUnavailable: 'run' } } as const;
    await expect(apps.start([], { options })).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
  });

  it('names all misplaced options of a factory at once', async () => {
    const useFactory = () => ({ store: 'memory:', idempotentRoutes: true, httpExceptions: true });
    const imports = [DistributedLockModule.forRootAsync({ useFactory })];
    await expect(Test.createTestingModule({ imports }).compile()).rejects.toThrow(
      'forRootAsync({ idempotentRoutes, httpExceptions, useFactory })',
    );
  });

  it.each(['idempotentRoutes', 'httpExceptions'])('fails the boot if a factory returns %s', async (name) => {
    const imports = [DistributedLockModule.forRootAsync({ useFactory: () => ({ [name]: true }) })];
    await expect(Test.createTestingModule({ imports }).compile()).rejects.toThrow(
      'cannot come from a factory',
    );
  });
});
