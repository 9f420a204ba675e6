// The table of docs/idempotency/clients.md, its loop, our responses and OpenAPI must give a client the same advice.
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer, type IncomingHttpHeaders, type RequestListener } from 'node:http';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';

import { Controller, Module, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DocumentBuilder, SwaggerModule } from '@nestjs/swagger';
import * as library from 'nestjs-distributed-lock';

import { REPOSITORY } from '../../architecture/repository-files.js';
import { Opened } from '../../support/opened.js';
import { PAGE, retryClient, START } from './retry-client.js';

const ROWS = readFileSync(join(REPOSITORY, PAGE), 'utf8')
  .match(/^\| \d.*/gm)!
  .map((row) => row.split('|').map((cell) => cell.trim()));

const JSON_TYPE = { 'Content-Type': 'application/json' };

function resultInTable({ status, headers }: Response, code?: string) {
  const conditions = [
    '',
    ...(code ? [`\`${code}\``, 'Any code of ours'] : []),
    headers.has('Retry-After') && '`Retry-After`',
    !headers.has('Content-Type') &&
      !headers.has('Idempotency-Status') &&
      'Neither JSON nor `Idempotency-Status`',
  ];
  const hasStatus = new RegExp(`${status}|${Math.floor(status / 100)}xx`);
  const row = ROWS.find(
    ([, statuses, condition]) => hasStatus.test(statuses!) && conditions.includes(condition!),
  );
  return row![3]!.toLowerCase();
}

type ErrorClass = new (message: string, details: object) => library.LockError;

/** Each error with its usual outcome, and as it leaves an outer call that had begun. */
const RESPONSES = Object.values<unknown>(library)
  .filter(
    (value): value is ErrorClass =>
      typeof value === 'function' && value.prototype instanceof library.LockError,
  )
  .flatMap((Class) => [new Class('', {}), new Class('', { outcome: 'unknown' })])
  .map((error) => library.toHttpException(error)!)
  .filter(({ problem }) => !['SELF_DEADLOCK', 'IDEMPOTENCY_REENTRANT'].includes(problem.code)) // never thrown
  .map(({ problem, headers }) => ({ ...problem, headers }));

describe('the retry contract', () => {
  const opened = new Opened();
  const client = retryClient();

  it.each(RESPONSES)('agrees on $status $code, $outcome', (problem) => {
    const { status, code, detail, headers } = problem;
    const response = new Response(null, { status, headers });
    const result = resultInTable(response, code);
    expect(client.classify(response, problem)).toBe(result);
    expect(/retry later|retry with the same key|again later/i.test(detail)).toBe(result === 'retry');
    expect('Retry-After' in headers && result !== 'retry').toBe(false);
    expect(result === 'refused' && problem.outcome !== 'not-started').toBe(false);
  });

  it.each([
    200, 201, 202, 203, 204, 302, 307, 400, 401, 402, 403, 404, 408, 409, 410, 422, 423, 429, 500, 502, 503,
    504,
  ])('agrees on a %i of the application or a proxy', (status) => {
    const variants: Record<string, string>[] = [
      {},
      JSON_TYPE,
      { 'Retry-After': '1' },
      { 'Idempotency-Status': 'created' },
    ];
    for (const headers of variants) {
      const response = new Response(null, { status, headers });
      expect(client.classify(response, null)).toBe(resultInTable(response));
    }
  });

  async function serve(listener: RequestListener) {
    const server = createServer(listener);
    await once(server.listen(0, '127.0.0.1'), 'listening');
    opened.atEnd(async () => server.close().closeAllConnections());
    return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  }

  /** The server sends these responses in turn, and repeats the last one. */
  async function postThrough(...responses: { status: number; headers?: object }[]) {
    const waitsMs: number[] = [];
    const url = await serve((_, response) => {
      const next = responses[waitsMs.length] ?? responses.at(-1)!;
      response.writeHead(next.status, { ...JSON_TYPE, ...next.headers }).end(JSON.stringify(next));
    });
    const { postWithRetries } = retryClient((waitMs) => waitsMs.push(waitMs));
    return { ...(await postWithRetries(url, 'key', {}, { isNewKey: true })), waitsMs };
  }

  it.each([
    ['LOCK_TIMEOUT', 'not-started', 'refused'],
    ['STORE_UNAVAILABLE', 'not-started', 'refused'],
    ['LOCK_TIMEOUT', 'unknown', 'unknown'],
    ['IDEMPOTENCY_IN_PROGRESS', 'not-started', 'unknown'],
  ])('reports a 402 after %s, %s, as %s', async (code, outcome, expected) => {
    const first = RESPONSES.find((one) => one.code === code && one.outcome === outcome)!;
    expect(await postThrough(first, { status: 402 })).toMatchObject({ outcome: expected, status: 402 });
  });

  it.each([200, 202, 203])(
    "does not take a proxy's page with the status %i for a success",
    async (status) => {
      const page = { status, headers: { 'Content-Type': 'text/html' } };
      expect(await postThrough(page, { status: 201 })).toMatchObject({ outcome: 'done', status: 201 });
    },
  );

  it.each<{ mistake: string; key: unknown; path?: string }>([
    { mistake: 'a missing key', key: undefined },
    { mistake: 'an empty key', key: '' },
    { mistake: 'a key that was not awaited', key: Promise.resolve('key') },
    { mistake: 'a key that no header can hold', key: '50 €' },
    { mistake: 'a URL without a host', key: 'key', path: '/pay' },
  ])('throws for $mistake, and sends nothing', async ({ key, path }) => {
    const listener = jest.fn<void, Parameters<RequestListener>>((_request, response) => {
      response.writeHead(201, JSON_TYPE).end('{}');
    });
    const url = await serve(listener);
    await expect(client.postWithRetries(path ?? url, key as string, {})).rejects.toMatchObject({
      name: 'TypeError',
    });
    expect(listener).not.toHaveBeenCalled();
  });

  it.each([
    ['an object', (headers: Record<string, string>) => headers],
    ['Headers', (headers: Record<string, string>) => new Headers(headers)],
  ])("sends the caller's headers from %s, and its own only once", async (_, wrap) => {
    const received: IncomingHttpHeaders[] = [];
    const url = await serve((request, response) => {
      response.writeHead(received.push(request.headers) > 1 ? 201 : 503, JSON_TYPE).end('{}');
    });
    const headers = { authorization: 'valid', 'idempotency-key': 'key', 'content-type': 'application/json' };
    await client.postWithRetries(url, 'key', {}, { headers: wrap(headers) });
    expect(received).toMatchObject([headers, headers]);
  });

  it('adds backoff and jitter to Retry-After, and gives up with an unknown outcome', async () => {
    const { outcome, waitsMs } = await postThrough({ status: 429, headers: { 'Retry-After': '10' } });

    expect(outcome).toBe('unknown');
    const backoffs = waitsMs.map((waitMs) => 2 ** Math.ceil(Math.log2(waitMs / 1_000 - 10)));
    expect(backoffs.slice(0, 6)).toEqual([1, 2, 4, 8, 8, 8]);
    expect(new Set(waitsMs).size).toBe(waitsMs.length);
  });

  it.each([
    [new Date(+START + 60_000).toUTCString(), [60]],
    ['soon', [0]],
    ['3600', []], // beyond the deadline
  ])('waits after "Retry-After: %s" for %j seconds', async (after, seconds) => {
    const { waitsMs } = await postThrough(
      { status: 503, headers: { 'Retry-After': after } },
      { status: 201 },
    );
    expect(waitsMs.map((waitMs) => Math.floor(waitMs / 1_000))).toEqual(seconds);
  });

  it('books a charge whose response has timed out, and says so in OpenAPI', async () => {
    const charges = new Set<string>();
    const charge = (_: unknown, key: string) => {
      if (charges.has(key)) return 'charged';
      charges.add(key);
      throw new Error('timeout');
    };
    @Controller()
    class Payments {
      @Post('pay')
      @library.Idempotent({ caller: 'anybody' })
      async pay(@library.CurrentAttempt() attempt?: library.Attempt) {
        return attempt!.step('charge', {}, charge, { onUnknown: 'rerun', keyTtlMs: 3_600_000 });
      }
    }
    const locks = library.DistributedLockModule.forRoot({
      store: 'memory:',
      namespace: 'shop',
    });
    @Module({ imports: [locks], controllers: [Payments] })
    class App {}
    const app = await NestFactory.create(App, { logger: false, abortOnError: false });
    opened.atEnd(() => app.close());
    await app.listen(0, '127.0.0.1');

    const response = await client.postWithRetries(`${await app.getUrl()}/pay`, 'key', {});

    expect([response, charges.size]).toEqual([{ outcome: 'done', status: 201, body: 'charged' }, 1]);
    const { paths } = SwaggerModule.createDocument(app, new DocumentBuilder().build());
    expect(paths['/pay']!.post!.responses).toMatchObject({
      409: { description: expect.stringContaining('with the same key') },
      422: { description: expect.stringContaining('Do not retry') },
      503: {
        description: expect.stringMatching(
          /same key.*IDEMPOTENCY_UNFINISHED.*Stop.*IDEMPOTENCY_OUTCOME_UNKNOWN/,
        ),
      },
    });
  });
});
