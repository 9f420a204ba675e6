// An API that was written without idempotency. It runs in a child process, also on older versions of Nest and on release
// 0.8, so it imports nothing from the tests. All its applications share the same controller classes.
import 'reflect-metadata';

import type { IncomingMessage } from 'node:http';
import { text } from 'node:stream/consumers';

import multipart from '@fastify/multipart';
import {
  type ArgumentsHost,
  Body,
  Catch,
  Controller,
  createParamDecorator,
  Delete,
  type ExecutionContext,
  Get,
  Headers,
  HttpCode,
  HttpException,
  type INestApplication,
  Injectable,
  Module,
  NotFoundException,
  Param,
  Patch,
  Post,
  Put,
  Query,
  Req,
  Res,
  Scope,
  Sse,
  UploadedFile,
  UseGuards,
  UseInterceptors,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { ExpressAdapter, FileInterceptor } from '@nestjs/platform-express';
import { FastifyAdapter } from '@nestjs/platform-fastify';
import { DocumentBuilder, SwaggerModule } from '@nestjs/swagger';
import * as library from 'nestjs-distributed-lock';
import { of } from 'rxjs';

/** Release 0.8 has no such decorator. */
const SkipIdempotency = library.SkipIdempotency ?? (() => () => undefined);

interface Request {
  user?: { id: string };
  headers: Record<string, string | undefined>;
  rawBody?: Buffer;
  raw?: IncomingMessage;
}
interface Response {
  status(code: number): Response;
  header(name: string, value: string): Response;
  send(body: unknown): unknown;
}

@Injectable()
class Runs {
  count = 0;

  next(data?: unknown) {
    return { run: (this.count += 1), data };
  }
}

class Receipt {
  constructor(readonly content: unknown) {}
}

@Controller('orders')
class Orders {
  constructor(private readonly runs: Runs) {}

  @Post()
  create(@Body() body: object, @Req() { user }: Request) {
    return this.runs.next([body, user]);
  }

  @Put(':id')
  @library.Locked('order:<id>')
  async replace(@Param('id') id: string) {
    return new Receipt(this.runs.next(id));
  }

  @Patch(':id')
  @HttpCode(202)
  change(@Body({ transform: (body: object) => Object.assign(body, { isChecked: true }) }) body: object) {
    return of(this.runs.next(body));
  }

  @Delete(':id')
  async remove() {
    throw new NotFoundException(`run ${this.runs.next().run}`);
  }

  @Get()
  list() {
    return this.runs.next();
  }
}

@Controller('archive')
class ArchivedOrders extends Orders {}

@Controller('drafts')
@SkipIdempotency()
class Drafts extends Orders {}

@Controller({ path: 'carts', scope: Scope.REQUEST })
class Carts {
  constructor(private readonly runs: Runs) {}

  @Post()
  create() {
    return this.runs.next();
  }
}

@Controller()
class Site {
  constructor(private readonly runs: Runs) {}

  @Post('login')
  login(@Res({ passthrough: true }) response: Response) {
    response.header('Set-Cookie', 'session=1; HttpOnly');
    return this.runs.next();
  }

  @Post('webhook')
  webhook(@Req() request: Request) {
    return this.runs.next(String(request.rawBody));
  }

  @Post('upload')
  async upload(@Req() request: Request) {
    return this.runs.next(await text(request.raw ?? (request as IncomingMessage)));
  }

  @Post('events')
  @Sse()
  events() {
    return of({ data: this.runs.next() });
  }

  @Post('manual')
  @SkipIdempotency()
  manual(@Res() response: Response) {
    response.status(200).send(this.runs.next());
  }

  @Post('search')
  @SkipIdempotency()
  search() {
    return this.runs.next();
  }

  @Post('guarded')
  @UseGuards({
    canActivate: (context: ExecutionContext): boolean =>
      context.getHandler() !== Reflect.get(Site.prototype, 'guarded'),
  })
  guarded() {
    return this.runs.next();
  }
}

/** Multer needs Express. */
@Controller('avatar')
class Avatars {
  constructor(private readonly runs: Runs) {}

  @Post()
  @UseInterceptors(FileInterceptor('file'))
  save(@UploadedFile() file: { buffer: Buffer }) {
    return this.runs.next(String(file.buffer));
  }
}

@Controller('generated')
class Generated {
  constructor(readonly runs: Runs) {}
}
const generated = {
  value: function create(this: Generated, ...args: unknown[]) {
    return this.runs.next(args);
  },
};
Object.defineProperty(Generated.prototype, 'create', generated);
for (const [index, decorate] of [Param('id'), Body(), Query('q'), Headers('x-user')].entries())
  decorate(Generated.prototype, 'create', index);
// Swagger 7 fails on a route without parameter types.
Reflect.defineMetadata('design:paramtypes', [String, Object, String, String], Generated.prototype, 'create');
Post(':id')(Generated.prototype, 'create', generated);

const CurrentUser = createParamDecorator((_, context) => context.switchToHttp().getRequest().user.id);

/** Has no routes until `addBusinessKeyRoutes()`. */
@Controller('invoices')
class Invoices {
  constructor(readonly runs: Runs) {}
}

@Catch()
class OwnFormat {
  catch(error: unknown, host: ArgumentsHost) {
    const isHttp = error instanceof HttpException;
    const response = host.switchToHttp().getResponse<Response>();
    response
      .status(isHttp ? error.getStatus() : 500)
      .send({ failure: isHttp ? error.getResponse() : 'unexpected' });
  }
}

function authenticate(context: ExecutionContext) {
  const request = context.switchToHttp().getRequest<Request>();
  const id = request.headers['x-user'];
  if (id) request.user = { id };
  return true;
}

const applications = new Map<string, INestApplication>();
const warnings: string[] = [];
const note = (line: unknown) => warnings.push(String(line));
const logger = { log() {}, error: note, warn: note };

const commands = {
  /** Returns the URL of the new application. */
  async start(adapter: 'Express' | 'Fastify', options: library.StaticLockOptions & { store?: string }) {
    const caller = (request: Request) => request.user!.id;
    @Module({
      imports: [
        library.DistributedLockModule.forRoot({
          store: 'memory:',
          namespace: 'api',
          idempotency: { caller },
          ...options,
        }),
      ],
      controllers: [
        Orders,
        ArchivedOrders,
        Drafts,
        Carts,
        Site,
        Generated,
        Invoices,
        ...(adapter === 'Express' ? [Avatars] : []),
      ],
      providers: [Runs],
    })
    class Api {}
    const server = adapter === 'Express' ? new ExpressAdapter() : new FastifyAdapter();
    if (server instanceof FastifyAdapter) server.register(multipart as never);
    const app = await NestFactory.create(Api, server, {
      logger,
      rawBody: true,
      abortOnError: false,
      forceCloseConnections: true,
    });
    app.useGlobalGuards({ canActivate: authenticate }).useGlobalFilters(new OwnFormat());
    await app.listen(0, '127.0.0.1');
    const url = await app.getUrl();
    applications.set(url, app);
    return url;
  },

  async stopAll() {
    for (const app of applications.values()) await app.close();
    applications.clear();
    warnings.length = 0;
  },

  async useClassDecorator() {
    for (const type of [Orders, Carts, Avatars]) library.Idempotent({ required: false })(type);
  },

  /** Adds handlers that declare only `(...args)`, and read the user. Returns their routes. */
  async addBusinessKeyRoutes() {
    const handlers = {
      user: [Body(), CurrentUser()],
      request: [Body(), Req()],
      both: [Req(), CurrentUser()],
    };
    return Object.entries(handlers).map(([name, parameters]) => {
      const value = async function (this: Invoices, ..._args: unknown[]) {
        return this.runs.next();
      };
      const descriptor = { value, configurable: true };
      Object.defineProperty(Invoices.prototype, name, descriptor);
      parameters.forEach((decorate, index) => decorate(Invoices.prototype, name, index));
      for (const decorate of [library.Idempotent(name) as MethodDecorator, Post(name)])
        decorate(Invoices.prototype, name, descriptor);
      Object.defineProperty(Invoices.prototype, name, descriptor);
      return `POST /invoices/${name}`;
    });
  },

  runs: async (url: string) => applications.get(url)!.get(Runs).count,

  warnings: async () => warnings,

  documents: async (...urls: string[]) =>
    urls.map(
      (url) => SwaggerModule.createDocument(applications.get(url)!, new DocumentBuilder().build()).paths,
    ),
};
export type Commands = typeof commands;

process.on('disconnect', () => process.exit());
process.on('message', ([name, args]: [keyof Commands, unknown[]]) => {
  (Reflect.apply(commands[name], commands, args) as Promise<unknown>).then(
    (value) => process.send?.({ value }),
    (error) => process.send?.({ error: error.stack }),
  );
});
