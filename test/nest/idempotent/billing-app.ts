/* An application whose handlers call one service. A test says what they call, and what the login puts into the request. */
import {
  Body,
  Controller,
  Inject,
  Post,
  Req,
  type ExecutionContext,
  type INestApplication,
  type ModuleMetadata,
} from '@nestjs/common';
import { FastifyAdapter } from '@nestjs/platform-fastify';
import { Test } from '@nestjs/testing';
import {
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  memoryStore,
  type IdempotencyModuleOptions,
} from 'nestjs-distributed-lock';

export const REFUSED = 'IDEMPOTENCY_KEY_REUSED';

/** Each method returns the number of its run. */
export class Billing {
  runs = 0;
  /** What the handlers do. */
  handle!: (request: { user?: object }) => Promise<unknown>;

  @Idempotent()
  @Locked('wallet:<0>')
  async topUp(_walletId: unknown, _cents: unknown) {
    return (this.runs += 1);
  }

  @Idempotent('top-up:<1>')
  @Locked('wallet:<0>')
  async topUpOnce(_walletId: string, _paymentId: string, _cents: number) {
    return (this.runs += 1);
  }

  @Idempotent({ fingerprint: (...all) => all })
  async setLimit(_walletId: string, _cents: number) {
    return (this.runs += 1);
  }

  @Idempotent()
  @Locked('payment:<0>')
  async refund(_paymentId: string, _cents: number) {
    return (this.runs += 1);
  }

  @Idempotent()
  @Locked('invoice:<0>')
  async pay(_invoice: unknown) {
    return (this.runs += 1);
  }

  @Idempotent()
  async order(_input: object) {
    return (this.runs += 1);
  }

  @Idempotent('report:<name>')
  async report(name: string) {
    return `${name} ${(this.runs += 1)}`;
  }

  @Idempotent('catalogue:<name>', { caller: 'anybody' })
  async catalogue(name: string) {
    return `${name} ${(this.runs += 1)}`;
  }

  @Idempotent('notice:<0>')
  async notify(_name: string) {
    this.runs += 1;
  }

  @Idempotent()
  async stoppingTopUp(_walletId: string, _cents: number) {
    this.#stop();
  }

  @Idempotent('receipt:<0>')
  async stoppingReceipt(_name: string) {
    this.#stop();
  }

  #stop(): never {
    this.runs += 1;
    throw Object.assign(new Error('The bank has hung up.'), { outcome: 'unknown' });
  }

  @Idempotent('checkout:<walletId>')
  async checkout(walletId: string, afterwards: { fails: boolean }) {
    const run = await this.topUp(walletId, 50);
    if (afterwards.fails) throw new Error('The mailer is down.');
    return run;
  }
}

export interface Sent {
  /** Default: `api`. */
  readonly handler?: 'api' | 'hooks';
  readonly body?: object;
  readonly headers?: Readonly<Record<string, string>>;
  /** The properties that a guard puts into the request. */
  readonly login?: object;
}

/** How a test reaches the handlers. */
export interface Protocol {
  readonly metadata: ModuleMetadata;
  readonly isFastify?: boolean;
  requestOf(handler: string, body: object): readonly [path: string, body: object];
  /** The result, or the code of the error. */
  read(text: string): unknown;
}

@Controller()
class Routes {
  @Inject(Billing) billing!: Billing;

  @Post('api')
  async api(@Body() _body: object, @Req() request: object) {
    return { result: await this.billing.handle(request) };
  }

  @Post('hooks')
  async hooks(@Body() _body: object, @Req() request: object) {
    return { result: await this.billing.handle(request) };
  }
}

export const EXPRESS: Protocol = {
  metadata: { controllers: [Routes] },
  requestOf: (handler, body) => [handler, body],
  read(text) {
    const { result, code, statusCode } = JSON.parse(text);
    return result ?? code ?? statusCode;
  },
};
export const FASTIFY: Protocol = { ...EXPRESS, isFastify: true };

function logIn(context: ExecutionContext): boolean {
  const request = context.getType() === 'http' ? context.getArgByIndex(0) : context.getArgByIndex(2).req;
  Object.assign(request, JSON.parse(request.headers['x-test']));
  return true;
}

export class BillingApp {
  private constructor(
    private readonly app: INestApplication,
    private readonly protocol: Protocol,
  ) {}

  static async start(protocol: Protocol, idempotency: IdempotencyModuleOptions): Promise<BillingApp> {
    const { imports = [], controllers = [], providers = [] } = protocol.metadata;
    const locks = DistributedLockModule.forRoot({ store: memoryStore(), namespace: 'billing', idempotency });
    const module = await Test.createTestingModule({
      imports: [locks, ...imports],
      controllers,
      providers: [Billing, ...providers],
    }).compile();
    const app = protocol.isFastify
      ? module.createNestApplication(new FastifyAdapter(), { logger: false })
      : module.createNestApplication({ logger: false });
    await app.useGlobalGuards({ canActivate: logIn }).listen(0, '127.0.0.1');
    return new BillingApp(app, protocol);
  }

  get billing(): Billing {
    return this.app.get(Billing);
  }

  get calls(): IdempotencyService {
    return this.app.get(IdempotencyService);
  }

  /** Sends the requests in turn, to handlers that make `call`. The runs are counted from 0. */
  async send(call: (billing: Billing, request: { user?: object }) => Promise<unknown>, ...all: Sent[]) {
    const { billing } = this;
    billing.runs = 0;
    billing.handle = (request) => call(billing, request);
    const results = [];
    for (const { handler = 'api', body = {}, headers, login = {} } of all) {
      const [path, sent] = this.protocol.requestOf(handler, body);
      const response = await fetch(`${await this.app.getUrl()}/${path}`, {
        method: 'POST',
        headers: { 'content-type': 'application/json', 'x-test': JSON.stringify(login), ...headers },
        body: JSON.stringify(sent),
      });
      results.push(this.protocol.read(await response.text()));
    }
    return { results, runs: billing.runs };
  }

  close(): Promise<void> {
    return this.app.close();
  }
}
