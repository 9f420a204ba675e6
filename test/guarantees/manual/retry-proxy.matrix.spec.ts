// Runs the loop of docs/idempotency/clients.md behind nginx. Each request meets the next state of a list.
import type { Server } from 'node:http';

import {
  type ArgumentsHost,
  Controller,
  HttpException,
  type INestApplication,
  Post,
  UnauthorizedException,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, IdempotencyService, Idempotent } from 'nestjs-distributed-lock';

import { deferred } from '../../support/deferred.js';
import { until } from '../../support/eventually.js';
import { describeWithServers, startRedis, type TestServer } from '../../support/servers/index.js';
import { startNginx } from '../../support/servers/nginx-server.js';
import { retryClient } from './retry-client.js';

/** The directives of nginx in each state. Its headers tell the application how to fail. */
const STATES = {
  healthy: '',
  // The error page is missing, so the client gets 404 for a request that has booked.
  'a restart': 'error_page 502 /50x.html; proxy_set_header Fault restart;',
  'a killed proxy': 'proxy_set_header Fault kill-proxy;',
  'a timeout': 'proxy_read_timeout 100ms; proxy_set_header Fault slow;',
  'a maintenance redirect': 'return 302 /maintenance;',
  'a maintenance page': 'return 200 "Back soon";',
  'an expired login': 'proxy_set_header Authorization expired;',
  "a gateway's 404": `default_type application/json; return 404 '{"message":"no route"}';`,
  'a declined card': 'proxy_set_header Fault decline;',
};
type State = keyof typeof STATES;

const INTERRUPTIONS = ['a restart', 'a killed proxy', 'a timeout'] as const;
const MAINTENANCE = ['a maintenance redirect', 'a maintenance page'] as const;
const REFUSALS = ['an expired login', "a gateway's 404"] as const;

const pairs = (firsts: readonly State[], seconds: readonly State[]) =>
  firsts.flatMap((first) => seconds.map((second): [State, State] => [first, second]));

const dropsCodes = {
  catch(error: Error, host: ArgumentsHost) {
    const statusCode = error instanceof HttpException ? error.getStatus() : 500;
    host.switchToHttp().getResponse().status(statusCode).json({ statusCode, message: error.message });
  },
};

describeWithServers(['nginx', 'redis'], 'the retry loop behind nginx', () => {
  describe.each([
    ['our error format', [], false],
    ['a filter that drops our codes', [dropsCodes], false],
    ['that filter and httpExceptions', [dropsCodes], true],
  ])('with %s', (_, filters, httpExceptions) => {
    let redis: TestServer;
    let nginx: TestServer;
    let app: INestApplication<Server>;
    let upstream: string;
    let state: State = 'healthy';
    let fault: string | undefined;
    let slowCall = deferred();
    let [bookings, keys] = [0, 0];

    @Controller()
    class Payments {
      @Post('pay')
      @Idempotent({ caller: 'anybody' })
      async pay() {
        if (fault === 'decline') throw new HttpException('Declined', 402);
        bookings += 1;
        if (fault === 'restart') app.getHttpServer().closeAllConnections();
        else if (fault === 'kill-proxy') await nginx.kill();
        else if (fault === 'slow') await slowCall.promise;
        return { bookings };
      }
    }

    async function boot() {
      const options = { store: redis.url, namespace: 'shop', httpExceptions } as const;
      app = await NestFactory.create(
        { module: class App {}, imports: [DistributedLockModule.forRoot(options)], controllers: [Payments] },
        { logger: false, abortOnError: false },
      );
      app.useGlobalFilters(...filters).useGlobalGuards({
        canActivate(context) {
          const { headers } = context.switchToHttp().getRequest();
          if (headers.authorization !== 'valid') throw new UnauthorizedException();
          ({ fault } = headers);
          return true;
        },
      });
      await app.listen(0, '127.0.0.1');
      upstream = await app.getUrl();
    }

    beforeAll(async () => {
      redis = await startRedis();
      await boot();
      nginx = await startNginx(
        () => `default_type text/html;
          location /maintenance { return 200 "Back soon"; }
          location /pay { ${STATES[state]} proxy_pass ${upstream}; }`,
      );
    });
    beforeEach(() => void ([bookings, keys, slowCall] = [0, keys + 1, deferred()]));
    afterAll(async () => {
      await app.close();
      await Promise.all([nginx.stop(), redis.stop()]);
    });

    async function finishCalls() {
      slowCall.resolve();
      await until('no call runs', () => app.get(IdempotencyService).runningKeys.length === 0);
    }

    /** A slow call runs until no state is left. */
    async function enter(next: State | undefined) {
      if (state === 'a timeout') await until('the slow call has booked', () => bookings > 0);
      if (!next || state === 'a killed proxy') await finishCalls();
      if (state === 'a restart') await app.close().then(boot);
      state = next ?? 'healthy';
      await nginx.kill();
      await nginx.start();
    }

    async function pay(states: State[], options: object = { isNewKey: true }) {
      await enter(states.shift());
      const { postWithRetries } = retryClient(() => enter(states.shift()));
      const headers = { Authorization: 'valid', Connection: 'close' };
      const { outcome } = await postWithRetries(
        `${nginx.url}/pay`,
        `key-${keys}`,
        {},
        { ...options, headers },
      );
      await finishCalls();
      return { outcome, bookings };
    }

    it.each([
      ...pairs([...INTERRUPTIONS, ...MAINTENANCE], ['healthy']),
      ...pairs(INTERRUPTIONS, MAINTENANCE),
    ])('books once after %s, and then %s', async (first, second) =>
      expect(await pay([first, second])).toEqual({ outcome: 'done', bookings: 1 }),
    );

    it.each(pairs(INTERRUPTIONS, REFUSALS))(
      'keeps the outcome unknown after %s and %s, also in a later call',
      async (interruption, refusal) => {
        expect(await pay([interruption, refusal])).toEqual({ outcome: 'unknown', bookings: 1 });
        expect(await pay([refusal], {})).toEqual({ outcome: 'unknown', bookings: 1 });
        expect(await pay([], {})).toEqual({ outcome: 'done', bookings: 1 });
      },
    );

    it.each<State>([...REFUSALS, 'a declined card'])(
      'reports %s at the first request as refused',
      async (refusal) => {
        expect(await pay([refusal])).toEqual({ outcome: 'refused', bookings: 0 });
        keys += 1;
        expect(await pay([])).toEqual({ outcome: 'done', bookings: 1 });
      },
    );
  });
});
