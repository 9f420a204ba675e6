// The table of docs/idempotency/clients.md, its loop, our responses and OpenAPI must give a client the same advice.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { Controller, Module, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DocumentBuilder, SwaggerModule } from '@nestjs/swagger';
import * as library from 'nestjs-distributed-lock';

import { REPOSITORY } from '../../architecture/repository-files.js';
import { Opened } from '../../support/opened.js';
import { exportsOf } from '../payments/recipe-files.js';

const PAGE = 'docs/idempotency/clients.md';
const ROWS = readFileSync(join(REPOSITORY, PAGE), 'utf8')
  .match(/^\| \d.*/gm)!
  .map((row) => row.split('|').map((cell) => cell.trim()));

function tableSaysRetry(status: number, code?: string) {
  const codes = code ? [`\`${code}\``, 'Any of ours'] : [''];
  const hasStatus = new RegExp(`${status}|${Math.floor(status / 100)}xx`);
  return (
    ROWS.find(([, statuses, named]) => hasStatus.test(statuses!) && codes.includes(named!))![3] === 'Same key'
  );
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
  .map(({ problem, headers }) => ({ ...problem, hasRetryAfter: 'Retry-After' in headers }));

describe('the retry contract', () => {
  const opened = new Opened();
  let client: Awaited<ReturnType<typeof exportsOf>>;
  beforeAll(async () => void (client = await exportsOf(PAGE)));

  it.each(RESPONSES)('agrees on $status $code, $outcome', (response) => {
    const { status, code, detail, hasRetryAfter } = response;
    const retries = tableSaysRetry(status, code);
    expect(client.shouldRetry(status, response)).toBe(retries);
    expect(/retry later|retry with the same key|again later/i.test(detail)).toBe(retries);
    expect(hasRetryAfter && !retries).toBe(false);
  });

  it.each([201, 400, 401, 402, 403, 404, 408, 409, 410, 422, 423, 429, 500, 502, 503, 504])(
    'agrees on a %i of the application or a proxy',
    (status) => expect(client.shouldRetry(status, {})).toBe(tableSaysRetry(status)),
  );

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
      strict: '1.0',
    });
    @Module({ imports: [locks], controllers: [Payments] })
    class App {}
    const app = await NestFactory.create(App, { logger: false, abortOnError: false });
    opened.atEnd(() => app.close());
    await app.listen(0, '127.0.0.1');

    const response = await client.postWithRetries(`${await app.getUrl()}/pay`, 'key', {});

    expect([response, charges.size]).toEqual([{ status: 201, body: 'charged' }, 1]);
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
