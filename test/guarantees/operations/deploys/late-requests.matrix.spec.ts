// What each transport does with a request that arrives during a drain. late-messages.matrix.spec.ts has the messages.

import { once } from 'node:events';
import { Agent, createServer, request, type IncomingMessage } from 'node:http';
import type { AddressInfo } from 'node:net';
import { setImmediate as nextIteration } from 'node:timers/promises';

import { ApolloDriver } from '@nestjs/apollo';
import {
  Controller,
  Inject,
  Injectable,
  Module,
  Post,
  Scope,
  UseGuards,
  type INestApplication,
  type ModuleMetadata,
} from '@nestjs/common';
import { NestFactory, type AbstractHttpAdapter } from '@nestjs/core';
import { GraphQLModule, Mutation, Parent, ResolveField, Resolver } from '@nestjs/graphql';
import { ExpressAdapter } from '@nestjs/platform-express';
import { FastifyAdapter } from '@nestjs/platform-fastify';
import { DistributedLockModule, Locked } from 'nestjs-distributed-lock';

import { until } from '../../../support/eventually.js';
import { gate, holdDrain, untilDraining } from './draining.js';

const REJECTED = { code: 'SHUTTING_DOWN', outcome: 'not-started' };

@Injectable()
class Meters {
  accepted = 0;
  closed = 0;

  /** Starts a locked listener, and does not await it. */
  accept() {
    this.accepted += 1;
    this.close().catch(() => undefined); // it then shows in the counts
    return 'accepted';
  }

  @Locked('meter')
  async close() {
    this.closed += 1;
  }
}

class Handlers {
  @Inject(Meters) meters!: Meters;
}

/** Holds the next request in its guard. */
let guard: Promise<void> | undefined;

async function canActivate() {
  const held = guard;
  guard = undefined;
  await held;
  return true;
}

@Controller({ scope: Scope.REQUEST })
class Rentals extends Handlers {
  @Post('end')
  @UseGuards({ canActivate })
  end() {
    return this.meters.accept();
  }

  @Post('quote')
  quote() {
    return 'no lock';
  }
}

@Controller('leases')
class Leases extends Rentals {}

const cleanUps: (() => unknown)[] = [];
afterEach(async () => {
  for (const cleanUp of cleanUps.splice(0).reverse()) await cleanUp();
});

function boot(
  { imports = [], providers = [], controllers = [Rentals, Leases] }: ModuleMetadata = {},
  adapter: AbstractHttpAdapter = new ExpressAdapter(),
) {
  const options = { store: 'memory:', shutdownGraceMs: 600_000 };
  @Module({
    imports: [DistributedLockModule.forRoot(options), ...imports],
    providers: [Meters, ...providers],
    controllers,
  })
  class App {}
  return NestFactory.create(App, adapter, { logger: false, abortOnError: false });
}

/** Runs `work` during the drain, and returns its result once the application has closed. */
async function inDrain<T>(app: INestApplication, work: () => Promise<T>): Promise<T> {
  const endWork = await holdDrain(app);
  const closed = app.close();
  await untilDraining(app);
  return work().finally(() => (endWork(), closed));
}

/** Serves the application on a server that Nest does not know. */
async function ownServer(app: INestApplication) {
  await app.init();
  const server = createServer(app.getHttpAdapter().getInstance()).listen(0, '127.0.0.1');
  cleanUps.push(() => once(server.close(), 'close'));
  await once(server, 'listening');
  return (path: string, body = {}) =>
    fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}/${path}`, {
      method: 'POST',
      headers: { connection: 'close', 'content-type': 'application/json' },
      body: JSON.stringify(body),
    });
}

/** Does not learn of a shutdown before it is closed, so only the library can end its connections. */
class KeepAliveAdapter extends FastifyAdapter {
  override beforeClose(): void {}
}

describe("Nest's HTTP server", () => {
  it.each([
    // Nest's adapters already close the connection of a request that is in flight.
    ['Express', ExpressAdapter, ['201 close']],
    ['Fastify', FastifyAdapter, ['201 close']],
    ['an adapter that keeps connections open', KeepAliveAdapter, ['201 keep-alive', '201 close']],
  ])(
    'stops listening, and closes an open connection after its next response (%s)',
    async (_, Adapter, served) => {
      const app = await boot({}, new Adapter());
      await app.listen(0, '127.0.0.1');
      const url = `${await app.getUrl()}/end`;
      const agent = new Agent({ keepAlive: true, maxSockets: 1 });
      cleanUps.push(() => agent.destroy());
      const post = async () => {
        const sent = request(url, { method: 'POST', agent }).end();
        const [response] = (await once(sent, 'response')) as [IncomingMessage];
        await response.toArray();
        return `${response.statusCode} ${response.headers.connection}`;
      };
      const early = gate();
      guard = early.opened;
      const first = post();
      await until('the request is in its guard', () => !guard);
      const responses = await inDrain(app, async () => {
        early.open();
        const all = [await first];
        while (all.length <= served.length) all.push(await post().catch(({ code }) => code));
        return all;
      });
      expect(responses).toEqual([...served, 'ECONNREFUSED']);
      expect(app.get(Meters)).toMatchObject({ accepted: served.length, closed: served.length });
    },
  );
});

describe('a handler for which a late request has made a call', () => {
  it('rejects further late requests before it starts, while other handlers still run', async () => {
    const app = await boot();
    const post = await ownServer(app);
    const statuses: number[] = [];
    await inDrain(app, async () => {
      for (const path of ['end', 'end', 'quote', 'quote', 'leases/end'])
        statuses.push((await post(path)).status);
    });
    expect(statuses).toEqual([201, 503, 201, 201, 201]);
    expect(await (await post('end')).json()).toMatchObject(REJECTED);
    expect(app.get(Meters)).toMatchObject({ accepted: 2, closed: 2 });
  });

  it('still runs for a request that arrived before the drain', async () => {
    const app = await boot();
    const post = await ownServer(app);
    const early = gate();
    guard = early.opened;
    const first = post('end');
    await until('the request is in its guard', () => !guard);
    const responses = await inDrain(app, async () => {
      const late = [await post('end'), await post('end')];
      early.open();
      return [...late, await first];
    });
    expect(responses.map(({ status }) => status)).toEqual([201, 503, 201]);
  });

  it('still runs in another application of the process, although its controller is request-scoped', async () => {
    const [app, other] = [await boot(), await boot()];
    cleanUps.push(() => other.close());
    const [post, postOther] = [await ownServer(app), await ownServer(other)];
    const responses = await inDrain(app, async () => [
      await post('end'),
      await post('end'),
      await postOther('end'),
    ]);
    expect(responses.map(({ status }) => status)).toEqual([201, 503, 201]);
  });

  it('rejects a GraphQL mutation, but no field of a mutation that has run', async () => {
    @Resolver('Rental')
    class RentalResolver extends Handlers {
      @Mutation()
      end() {
        this.meters.accept();
        return [{}, nextIteration({})];
      }

      @ResolveField()
      meter(@Parent() _rental: object) {
        return this.meters.accept();
      }
    }
    const typeDefs = 'type Rental { meter: String } type Query { id: ID } type Mutation { end: [Rental] }';
    const imports = [
      GraphQLModule.forRoot({ driver: ApolloDriver, typeDefs, stopOnApplicationShutdown: true }),
    ];
    const app = await boot({ imports, providers: [RentalResolver] });
    const post = await ownServer(app);
    const send = async () => (await post('graphql', { query: 'mutation { end { meter } }' })).json();
    expect(await inDrain(app, async () => [await send(), await send()])).toMatchObject([
      { data: { end: [{ meter: 'accepted' }, { meter: 'accepted' }] } },
      { errors: [{ extensions: REJECTED }] },
    ]);
    expect(app.get(Meters)).toMatchObject({ accepted: 3, closed: 3 });
  });
});
