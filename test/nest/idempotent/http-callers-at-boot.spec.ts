import { Controller, Get, Injectable, Param, Post, UseGuards, type CanActivate } from '@nestjs/common';
import { APP_GUARD } from '@nestjs/core';
import { Idempotent, memoryIdempotencyStore } from 'nestjs-distributed-lock';

import { bootErrorOf, NO_CALLER, type AppParts } from './http-adapters.js';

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
class Identified {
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

describe.each(['Express', 'Fastify'] as const)('at boot on %s, a handler with @Idempotent()', (adapter) => {
  it.each<[string, AppParts, string]>([
    ['a guard', { controllers: [Guarded] }, 'Guarded.run'],
    ['a guard of its controller', { controllers: [AllGuarded] }, 'AllGuarded.run'],
    ['a guard of the application', { controllers: [Open], providers: [guardOfAll] }, 'Open.run'],
    ['no guard', { controllers: [Open] }, 'Open.run'],
  ])('is rejected behind %s, unless something identifies the caller', async (_what, parts, method) => {
    expect(await bootErrorOf(adapter, { ...parts, idempotency: NO_CALLER })).toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining(`Nothing names the caller of ${method},`),
    });
    expect(await bootErrorOf(adapter, { ...parts, idempotency: knowsCallers })).toBeUndefined();
  });

  it('is accepted with a caller of its own, or a business key', async () => {
    expect(await bootErrorOf(adapter, { controllers: [Identified], idempotency: NO_CALLER })).toBeUndefined();
  });
});
