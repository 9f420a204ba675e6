import { Controller, Get, Injectable, Param, Post, UseGuards, type CanActivate } from '@nestjs/common';
import { APP_GUARD } from '@nestjs/core';
import { Idempotent, memoryIdempotencyStore } from 'nestjs-distributed-lock';

import { bootErrorOf, type AppParts } from './http-adapters.js';

@Injectable()
class SignedIn implements CanActivate {
  canActivate(): boolean {
    return true;
  }
}

@Controller()
class Guarded {
  @UseGuards(SignedIn)
  @Post()
  @Idempotent()
  async run(): Promise<void> {}
}

@UseGuards(SignedIn)
@Controller()
class AllGuarded {
  @Post()
  @Idempotent()
  async run(): Promise<void> {}
}

@Controller()
class Open {
  @Post()
  @Idempotent()
  async run(): Promise<void> {}
}

@UseGuards(SignedIn)
@Controller()
class Scoped {
  @Post('a')
  @Idempotent({ caller: 'anybody' })
  async run(): Promise<void> {}

  @Get('b/:id')
  @Idempotent('b:<id>')
  async named(@Param('id') id: string): Promise<string> {
    return Promise.resolve(id);
  }
}

const guardOfAll = { provide: APP_GUARD, useClass: SignedIn };
const knowsCallers = {
  store: () => memoryIdempotencyStore(),
  caller: (request: { user: { id: string } }) => request.user.id,
};

describe.each(['Express', 'Fastify'] as const)(
  'at boot on %s and without strict, a handler with @Idempotent()',
  (adapter) => {
    it.each<[string, AppParts, RegExp]>([
      ['a guard', { controllers: [Guarded] }, /Guarded\.run: it has guards.*caller: \(request/],
      ['a guard of its controller', { controllers: [AllGuarded] }, /AllGuarded\.run: it has guards/],
    ])('is rejected behind %s, unless something identifies the caller', async (_what, parts, why) => {
      const rejection = { message: expect.stringMatching(why) };
      expect(await bootErrorOf(adapter, { ...parts, strict: false })).toMatchObject(rejection);
      expect(await bootErrorOf(adapter, { ...parts, idempotency: knowsCallers })).toBeUndefined();
    });

    it.each<[string, AppParts]>([
      ['no guard', { controllers: [Open] }],
      ['a guard and a scope, or a business key', { controllers: [Scoped] }],
      // A global guard passes the boot check, because it may be a rate limiter and not authentication. A request from
      // an unidentified user is rejected at run time instead.
      ['a guard of the application', { controllers: [Open], providers: [guardOfAll] }],
      [
        'a guard that the application is given',
        { controllers: [Open], configure: (app) => app.useGlobalGuards(new SignedIn()) },
      ],
    ])('is accepted with %s', async (_what, parts) => {
      expect(await bootErrorOf(adapter, { ...parts, strict: false })).toBeUndefined();
    });
  },
);
