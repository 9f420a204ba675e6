/* One shop behind each of three login packages, for logins.matrix.spec.ts. Better Auth is an ES module, so it needs a process. */
import 'reflect-metadata';

import type { IncomingMessage, ServerResponse } from 'node:http';

import { Controller, Inject, Module, Param, Post, type INestApplication } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { betterAuth } from 'better-auth';
import { memoryAdapter } from 'better-auth/adapters/memory';
import { fromNodeHeaders, toNodeHandler } from 'better-auth/node';
import { organization } from 'better-auth/plugins';
import session from 'express-session';
import { DistributedLockModule, Idempotent } from 'nestjs-distributed-lock';
import passport from 'passport';
import { Strategy } from 'passport-local';

import { serveCommands } from '../../support/processes/serve-commands.js';

const SECRET = 'a secret of the tests, which is long enough';

class Billing {
  runs = 0;

  @Idempotent()
  async topUp(_walletId: string, _cents: number) {
    return (this.runs += 1);
  }

  @Idempotent()
  async subscribe(_plan: string) {
    return (this.runs += 1);
  }

  @Idempotent('statement:<0>')
  async statement(_month: string) {
    return (this.runs += 1);
  }
}

@Controller()
class Routes {
  @Inject(Billing) billing!: Billing;

  @Post('top-up/:id')
  topUp(@Param('id') id: string) {
    return this.billing.topUp(id, 50);
  }

  @Post('subscribe/:plan')
  subscribe(@Param('plan') plan: string) {
    return this.billing.subscribe(plan);
  }

  @Post('statement/:month')
  statement(@Param('month') month: string) {
    return this.billing.statement(month);
  }
}

type Request = IncomingMessage & { session: object; query: Record<string, string> };
const sessions = () => session({ secret: SECRET, resave: false, saveUninitialized: false, rolling: true });

const LOGINS = {
  'express-session'(app: INestApplication) {
    app.use(sessions()).use('/login', (request: Request, response: ServerResponse) => {
      Object.assign(request.session, { userId: request.query['username'] });
      response.end();
    });
  },

  /** Its user has the id of a MongoDB document. */
  Passport(app: INestApplication) {
    passport.use(new Strategy((_id, _password, done) => done(null, { _id })));
    passport.serializeUser((user, done) => done(null, user));
    passport.deserializeUser((user: object, done) => done(null, user));
    app.use(sessions(), passport.session());
    app.use('/login', passport.authenticate('local'), (_: unknown, response: ServerResponse) =>
      response.end(),
    );
  },

  /** Sets what the Nest module of Better Auth sets. */
  'Better Auth'(app: INestApplication) {
    const tables = ['user', 'session', 'account', 'verification', 'organization', 'member', 'invitation'];
    const auth = betterAuth({
      baseURL: 'http://127.0.0.1',
      secret: SECRET,
      database: memoryAdapter(Object.fromEntries(tables.map((table) => [table, []]))),
      emailAndPassword: { enabled: true },
      plugins: [organization()],
      telemetry: { enabled: false },
    });
    const handle = toNodeHandler(auth);
    app.use(async (request: Request, response: ServerResponse, next: () => void) => {
      if (request.url!.startsWith('/api/auth/')) return handle(request, response);
      const found = await auth.api.getSession({ headers: fromNodeHeaders(request.headers) });
      Object.assign(request, { session: found, user: found?.user });
      return next();
    });
  },
};

const commands = {
  async start(login: keyof typeof LOGINS) {
    class App {}
    const imports = [DistributedLockModule.forRoot({ store: 'memory:', namespace: 'shop' })];
    Module({ imports, controllers: [Routes], providers: [Billing] })(App);
    const app = await NestFactory.create(App, { logger: false, abortOnError: false });
    LOGINS[login](app);
    await app.listen(0, '127.0.0.1');
    return app.getUrl();
  },
};
export type Commands = typeof commands;

serveCommands(commands);
