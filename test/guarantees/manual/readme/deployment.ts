// Runs replicas of the README's application behind a load balancer. Its HTTP client is the loop of the manual.
import { fork } from 'node:child_process';
import { once } from 'node:events';
import { rmSync } from 'node:fs';
import { createServer, request } from 'node:http';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';

import { REPOSITORY } from '../../../architecture/repository-files.js';
import { until } from '../../../support/eventually.js';
import { exportsOf } from '../../idempotency/payments/recipe-files.js';
import { writeApplication } from './application.js';
import { Ledger } from './ledger.js';
import type { Command, Payment, Receipt, Report } from './protocol.js';

export class Replica {
  readonly reports: Report[] = [];
  readonly exited: Promise<unknown>;
  readonly #child;
  log = '';
  /** Whether the load balancer sends it requests. */
  isInService = false;

  constructor(folder: string, variables: object) {
    const runner = join(REPOSITORY, 'test/support/processes/run-typescript.mjs');
    const env = { ...process.env, ...variables };
    this.#child = fork(runner, [join(folder, 'main.ts')], { env, silent: true });
    this.#child.on('message', (report: Report) => this.reports.push(report));
    this.#child.stderr!.on('data', (text) => (this.log += text));
    this.exited = once(this.#child, 'close');
  }

  get url() {
    return this.reports.find(({ url }) => url)?.url;
  }

  get held() {
    return this.reports.flatMap(({ held }) => held ?? []);
  }

  /** The signal or exit code that has ended it. Nest ends a graceful shutdown with the signal that began it. */
  get ending() {
    return this.#child.signalCode ?? this.#child.exitCode;
  }

  tell(command: Command) {
    this.#child.send(command, () => undefined); // A replica that has exited needs no command.
  }

  signal(signal: NodeJS.Signals) {
    this.isInService = signal === 'SIGCONT';
    this.#child.kill(signal);
  }
}

interface Variables {
  LOCK_STORE: string;
  LOCK_NAMESPACE: string;
  DATABASE_URL: string;
  BULLMQ_URL?: string;
  RABBITMQ_URL?: string;
}

export class Deployment {
  readonly replicas: Replica[] = [];
  readonly ledger;
  readonly folder;
  /** The replica that gets the next request with a key. */
  readonly #pinned = new Map<unknown, Replica | undefined>();
  readonly #client = exportsOf('docs/idempotency/clients.md');
  #requests = 0;

  readonly #balancer = createServer((incoming, outgoing) => {
    const { method, headers, url } = incoming;
    const ready = this.replicas.filter(({ isInService }) => isInService);
    const replica = this.#pinned.get(headers['idempotency-key']) ?? ready[this.#requests++ % ready.length]!;
    this.#pinned.delete(headers['idempotency-key']);
    const upstream = request(`${replica.url}${url}`, { method, headers, agent: false }, (response) =>
      response
        .on('error', () => outgoing.destroy())
        .pipe(outgoing.writeHead(response.statusCode!, response.headers)),
    );
    incoming.pipe(upstream).on('error', () => outgoing.destroy());
  });

  /** @param omitted see `writeApplication()` */
  constructor(
    readonly variables: Variables,
    omitted?: readonly string[],
  ) {
    this.folder = writeApplication(omitted);
    this.ledger = new Ledger(variables.DATABASE_URL, variables.LOCK_NAMESPACE);
  }

  get log() {
    return this.replicas.map(({ log }) => log).join('');
  }

  async start() {
    await once(this.#balancer.listen(0, '127.0.0.1'), 'listening');
    const replicas = [await this.addReplica({ SYNCHRONIZE: '1' }), await this.addReplica()] as const;
    await this.ledger.openLoans();
    return replicas;
  }

  async addReplica(variables = {}) {
    const replica = new Replica(this.folder, { ...this.variables, ...variables });
    this.replicas.push(replica);
    await until('a replica has booted', () => replica.url !== undefined || replica.ending !== null);
    if (!replica.url) throw new Error(`A replica has failed to boot: ${replica.log}`);
    replica.isInService = true;
    return replica;
  }

  /** @param first gets the first request. Retries go to any replica in service */
  async post({ loanId, paymentId, cents }: Payment, first?: Replica): Promise<Receipt> {
    const { postWithRetries } = await this.#client;
    const { port } = this.#balancer.address() as AddressInfo;
    const url = `http://127.0.0.1:${port}/loans/${loanId}/instalments`;
    this.#pinned.set(paymentId, first);
    const response = await postWithRetries(url, paymentId, { cents });
    return response.status === 201 ? { id: response.body.id } : { failure: JSON.stringify(response) };
  }

  async stop() {
    this.#balancer.close().closeAllConnections();
    for (const replica of this.replicas) replica.signal('SIGKILL');
    await Promise.all(this.replicas.map(({ exited }) => exited));
    rmSync(this.folder, { recursive: true });
  }
}
