// The replicas of an HTTP application, and their clients, for upgrade.full.spec.ts.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { request as httpRequest, type IncomingMessage } from 'node:http';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as pause } from 'node:timers/promises';

import { eventually, until } from '../support/eventually.js';
import { RUNNER } from '../support/processes/command-line.js';
import { seededRandom } from '../support/seed.js';
import type { Build } from './applications.js';
import type { Neighbour } from './releases.js';

export interface Post {
  readonly path: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: object;
}

export interface Reply {
  /** 0 if the connection has failed. */
  readonly status: number;
  readonly body: Readonly<Record<string, unknown>>;
  readonly version: Neighbour;
}

const REPLICAS = 3;
/** How many requests a new replica confirms before the deploy goes on. */
const WARM_UP = 20;
const CLIENT_PAUSE_MS = 20;

/** One process of a build. */
export class Program {
  output = '';
  hasExited = false;
  running = 0;
  confirmed = 0;
  readonly child;
  readonly exited;

  constructor(
    readonly build: Build,
    file: string,
    variables: NodeJS.ProcessEnv,
  ) {
    const env = { ...process.env, NO_COLOR: '1', ...variables };
    this.child = spawn(process.execPath, [RUNNER, join(build.folder, file)], { env });
    for (const stream of [this.child.stdout, this.child.stderr])
      stream.on('data', (chunk: Buffer) => (this.output += String(chunk)));
    this.exited = once(this.child, 'close').finally(() => (this.hasExited = true));
  }

  get url() {
    return / is at (http:\/\/127\.0\.0\.1:\d+)/.exec(this.output)?.[1];
  }
}

/** Its load balancer is the worst one: a replica gets requests until it has exited. */
export class Fleet {
  readonly #programs: Program[] = [];
  readonly #random = seededRandom('balancer');

  constructor(private readonly variables: NodeJS.ProcessEnv) {}

  get log() {
    return this.#programs.map(({ output }) => output).join('\n');
  }

  get #replicas() {
    return this.#programs.filter(({ url, hasExited }) => url && !hasExited);
  }

  /** The first replica runs the migrations alone. */
  async start(build: Build) {
    await this.#add(build);
    await Promise.all(Array.from({ length: REPLICAS - 1 }, () => this.#add(build)));
  }

  /** Replaces the replicas one by one. Each gets SIGTERM during a request. Returns the signals that have ended them. */
  async deploy(build: Build) {
    const endings = [];
    for (const old of this.#replicas) {
      const next = await this.#add(build);
      await until('the new replica works', () => next.confirmed >= WARM_UP);
      await until('the old replica has a request', () => old.running > 0 && old.child.kill('SIGTERM'));
      await until('the old replica has exited', () => old.hasExited);
      endings.push(old.child.signalCode);
    }
    return endings;
  }

  async stop() {
    for (const { child } of this.#programs) child.kill('SIGKILL');
    await Promise.all(this.#programs.map(({ exited }) => exited));
  }

  /** Sends one request to one replica, on a connection of its own. */
  async send({ path, headers, body = {} }: Post): Promise<Reply> {
    const replicas = this.#replicas;
    const replica = replicas[Math.floor(this.#random() * replicas.length)]!;
    const { version } = replica.build;
    const request = httpRequest(replica.url + path, {
      method: 'POST',
      headers: { 'content-type': 'application/json', ...headers },
      agent: false,
    });
    replica.running += 1;
    try {
      const [response] = (await once(request.end(JSON.stringify(body)), 'response')) as [IncomingMessage];
      const reply = { status: response.statusCode!, body: JSON.parse((await text(response)) || '{}') };
      if (reply.status === 201) replica.confirmed += 1;
      return { ...reply, version };
    } catch (error) {
      return { status: 0, body: { code: (error as NodeJS.ErrnoException).code }, version };
    } finally {
      replica.running -= 1;
    }
  }

  /** Repeats the request until it succeeds. */
  sendWithRetries(post: Post): Promise<Reply> {
    return eventually(async () => {
      const reply = await this.send(post);
      if (reply.status === 201) return reply;
      throw new Error(`POST ${post.path} got ${JSON.stringify(reply)}`);
    }, 60_000);
  }

  async #add(build: Build) {
    const replica = new Program(build, 'main.ts', this.variables);
    this.#programs.push(replica);
    await until('the replica has booted', () => replica.url !== undefined || replica.hasExited);
    if (replica.hasExited) throw new Error(`The boot has failed:\n${replica.output}`);
    return replica;
  }
}

/** What a client does once, under the unique `id`. `send()` returns undefined if the request was not confirmed. */
export type Visit = (id: string, send: (post: Post) => Promise<Reply | undefined>) => Promise<void>;

/** Four clients that retry, one that never does, and one that repeats confirmed requests as if their response was lost. */
export class Load {
  readonly confirmed: { readonly post: Post; readonly reply: Reply }[] = [];
  /** The replies that the client without retries has got instead of a confirmation. */
  readonly failed: Reply[] = [];
  readonly repeated: { readonly first: Reply; readonly again: Reply }[] = [];
  readonly #clients;
  #isOver = false;

  constructor(fleet: Fleet, visit: Visit) {
    const random = seededRandom('repeats');
    let visits = 0;
    const visitWith = (send: (post: Post) => Promise<Reply>) => () =>
      visit(`v${(visits += 1)}`, async (post) => this.#note(post, await send(post)));
    const repeat = async () => {
      const earlier = this.confirmed[Math.floor(random() * this.confirmed.length)];
      if (earlier)
        this.repeated.push({ first: earlier.reply, again: await fleet.sendWithRetries(earlier.post) });
    };
    const retrying = Array.from({ length: 4 }, () => visitWith((post) => fleet.sendWithRetries(post)));
    const clients = [...retrying, visitWith((post) => fleet.send(post)), repeat];
    this.#clients = Promise.allSettled(clients.map((client) => this.#keepRunning(client)));
  }

  /** Returns the errors of the clients that have given up. */
  async stop() {
    this.#isOver = true;
    return (await this.#clients).filter((one) => one.status === 'rejected').map(({ reason }) => reason);
  }

  confirmedAt(route: RegExp) {
    return this.confirmed.filter(({ post }) => route.test(post.path));
  }

  #note(post: Post, reply: Reply) {
    if (reply.status !== 201) return void this.failed.push(reply);
    this.confirmed.push({ post, reply });
    return reply;
  }

  async #keepRunning(client: () => Promise<void>) {
    while (!this.#isOver) await pause(CLIENT_PAUSE_MS, await client());
  }
}
