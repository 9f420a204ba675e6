// Follows "A tenant from a JWT" in docs/locks/tenants.md.
import { setImmediate } from 'node:timers/promises';

import { Controller, type ExecutionContext, Injectable, Module, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { ExpressAdapter } from '@nestjs/platform-express';
import { FastifyAdapter } from '@nestjs/platform-fastify';
import { DistributedLockModule, Idempotent, Locked } from 'nestjs-distributed-lock';

import { Opened } from '../../support/opened.js';
import { exportsOf } from '../idempotency/payments/recipe-files.js';

const onlyRecipe = (code: string) =>
  /^\/\/ src\/(?:tenancy|tenant\.interceptor)\.ts/.test(code) ? code : '';

/** Stands for a guard that verifies a token, which takes time, and puts its claims into the request. */
const login = {
  async canActivate(context: ExecutionContext) {
    const request = context.switchToHttp().getRequest();
    await setImmediate();
    request.user = JSON.parse(request.headers['x-claims']);
    return true;
  },
};

describe.each([
  ['Express', ExpressAdapter],
  ['Fastify', FastifyAdapter],
])('A tenant from a JWT on %s', (_, Adapter) => {
  const opened = new Opened();

  async function start(work: () => Promise<void> = async () => undefined) {
    const { options, tenants, TenantInterceptor } = await exportsOf('docs/locks/tenants.md', onlyRecipe);
    const runs: string[] = [];

    @Injectable()
    class Invoices {
      @Idempotent('payment:<id>')
      @Locked('invoice:<id>')
      async pay(id: string) {
        runs.push(tenants.getStore());
        await work();
        return { id, tenant: tenants.getStore() };
      }
    }

    @Controller('invoices')
    class InvoicesController {
      constructor(private readonly invoices: Invoices) {}

      @Post(':id')
      @Idempotent({ caller: (request) => request.user.id ?? request.user.sub })
      pay(@Param('id') id: string) {
        return this.invoices.pay(id);
      }
    }

    @Module({
      imports: [DistributedLockModule.forRoot({ store: 'memory:', namespace: 'shop', ...options })],
      controllers: [InvoicesController],
      providers: [Invoices],
    })
    class AppModule {}

    const settings = { logger: false, abortOnError: false, forceCloseConnections: true } as const;
    const app = await NestFactory.create(AppModule, new Adapter(), settings);
    opened.atEnd(() => app.close());
    await app.useGlobalGuards(login).useGlobalInterceptors(new TenantInterceptor()).listen(0, '127.0.0.1');
    const url = `${await app.getUrl()}/invoices/42`;
    const pay = async (tenantId?: string, key = 'first') => {
      const headers = { 'x-claims': JSON.stringify({ sub: '7', tenantId }), 'Idempotency-Key': key };
      return (await fetch(url, { method: 'POST', headers })).json();
    };
    return { pay, runs };
  }

  it('replays to each tenant its own result, from the route and from the service', async () => {
    const { pay, runs } = await start();

    for (const key of ['first', 'first', 'second'])
      for (const tenant of ['north', 'south']) expect(await pay(tenant, key)).toEqual({ id: '42', tenant });

    expect(runs).toEqual(['north', 'south']);
  });

  it('lets two tenants hold the same key at once', async () => {
    let bothBegan!: () => void;
    const meeting = new Promise<void>((resolve) => (bothBegan = resolve));
    const { pay, runs } = await start(async () => (runs.length === 2 ? bothBegan() : meeting));

    expect(await Promise.all([pay('north'), pay('south')])).toMatchObject([
      { tenant: 'north' },
      { tenant: 'south' },
    ]);
  });

  it('runs nothing for a token without a tenant', async () => {
    const { pay, runs } = await start();

    expect(await pay()).toMatchObject({ code: 'LOCK_KEY_INVALID' });
    expect(runs).toEqual([]);
  });
});
