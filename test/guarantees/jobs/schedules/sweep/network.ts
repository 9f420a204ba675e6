// The network between one replica and Redis. It lets one request of a job meet one fault.
import { once } from 'node:events';
import { connect } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';

import { until } from '../../../../support/eventually.js';
import { startProxy, type TcpProxy } from '../../../../support/servers/tcp-proxy.js';

/** Longer than each timeout of a request. */
const LATE_MS = 6_000;
const CUT_MS = 300;
const KEY_OF_JOB = /lock:\{|:note:/;

/** Each fault begins before its request is passed on, and resolves when it is over. */
export const FAULTS = {
  'a cut before the request': cutBriefly,
  async 'a cut before the response'(proxy: TcpProxy) {
    proxy.dropReplies(1);
    await until('the response is dropped', () => !proxy.dropsReplies);
    await proxy.heal();
  },
  async 'a late response'(proxy: TcpProxy) {
    proxy.delayReplies(LATE_MS);
    await sleep(CUT_MS);
    proxy.delayReplies(0);
    await sleep(LATE_MS);
  },
  async 'a late request'(proxy: TcpProxy) {
    proxy.freeze();
    await sleep(LATE_MS);
    proxy.thaw();
  },
  /** The request arrives just before its retry, and so after whatever was sent to undo it. */
  'a request that outlives its connection': cutBriefly,
};
export type Fault = keyof typeof FAULTS;

async function cutBriefly(proxy: TcpProxy): Promise<void> {
  proxy.cut();
  await sleep(CUT_MS);
  await proxy.heal();
}

/** The script of a command, and its first key that belongs to the job. A retry has the same ones. */
function identityOf(request: Buffer): string {
  const parts = String(request).split(/\r\n\$\d+\r\n/);
  return `${parts[2]} ${parts.find((part) => KEY_OF_JOB.test(part))}`;
}

export class SweepNetwork {
  /** The requests for locks, markers and notes since {@link arm}. */
  requests: string[] = [];
  hasStruck = false;
  #proxy!: TcpProxy;
  #plan: { readonly fault: Fault; readonly index: number } | undefined;
  #faults: Promise<unknown> = Promise.resolve();
  #strayRequest: Buffer | undefined;

  private constructor(private readonly redisPort: number) {}

  static async start(redisPort: number): Promise<SweepNetwork> {
    const network = new SweepNetwork(redisPort);
    network.#proxy = await startProxy(redisPort, (request) => network.#onRequest(request));
    return network;
  }

  get url(): string {
    return `redis://127.0.0.1:${this.#proxy.port}`;
  }

  /** Without a plan, it only counts the requests. */
  arm(plan?: { readonly fault: Fault; readonly index: number }): void {
    this.requests = [];
    this.#plan = plan;
  }

  /** Resolves when the fault is over, and Redis has got all that was sent. */
  async settle(): Promise<void> {
    this.#plan = undefined;
    await this.#faults;
    await this.#deliverStrayRequest();
  }

  stop(): Promise<void> {
    return this.#proxy.stop();
  }

  #onRequest(request: Buffer): void {
    if (this.#strayRequest && identityOf(request) === identityOf(this.#strayRequest)) {
      this.#proxy.freeze();
      this.#faults = Promise.all([this.#faults, this.#deliverStrayRequest().then(() => this.#proxy.thaw())]);
    }
    if (!KEY_OF_JOB.test(String(request))) return;
    const index = this.requests.push(String(request)) - 1;
    if (index !== this.#plan?.index) return;
    this.hasStruck = true;
    if (this.#plan.fault === 'a request that outlives its connection') this.#strayRequest = request;
    this.#faults = FAULTS[this.#plan.fault](this.#proxy);
  }

  async #deliverStrayRequest(): Promise<void> {
    const request = this.#strayRequest;
    if (!request) return;
    this.#strayRequest = undefined;
    const socket = connect(this.redisPort, '127.0.0.1');
    socket.write(request);
    await once(socket, 'data');
    socket.destroy();
  }
}
