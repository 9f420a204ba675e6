import { gunzipSync, gzipSync } from 'node:zlib';

import {
  Body,
  Controller,
  Injectable,
  Param,
  Post,
  UseInterceptors,
  type NestInterceptor,
} from '@nestjs/common';
import { CurrentAttempt, fingerprintOf, Idempotent, Locked, type Attempt } from 'nestjs-distributed-lock';
import { map } from 'rxjs';

import { Calls, describeOnEachAdapter, expectReplay, problemOf } from './http-adapters.js';

let rowsRead = 0;
beforeEach(() => void (rowsRead = 0));

const TEXT = 'x'.repeat(1_000);
const countedRow = () => ({
  get text() {
    rowsRead += 1;
    return TEXT;
  },
});
const onlyCount: NestInterceptor = {
  intercept: (_, next) => next.handle().pipe(map((rows: unknown[]) => ({ count: rows.length }))),
};

@Injectable()
class Jobs {
  constructor(private readonly calls: Calls) {}

  @Idempotent()
  async byArguments(data: object) {
    return this.calls.run(data);
  }

  @Idempotent('job:<id>', { recover: true })
  async recoverable(id: string, _data: object, @CurrentAttempt() _attempt?: Attempt) {
    return this.calls.run(id);
  }
}

@Controller()
class Routes {
  constructor(
    private readonly calls: Calls,
    private readonly jobs: Jobs,
  ) {}

  @Post('client-key')
  @Idempotent()
  async clientKey(@Body() body: object) {
    return this.calls.run(body);
  }

  @Post('business-key')
  @Idempotent('order')
  async businessKey(@Body() body: object) {
    return this.calls.run(body);
  }

  @Post('own-fingerprint')
  @Idempotent({ fingerprint: (body: object) => body })
  async ownFingerprint(@Body() body: object) {
    return this.calls.run(body);
  }

  @Post('argument-key')
  async argumentKey(@Body() body: object) {
    return this.jobs.byArguments(body);
  }

  @Post('after-effect')
  @Locked('effect')
  async afterEffect(@Body() body: object) {
    await this.calls.run(undefined);
    return this.jobs.byArguments(body);
  }

  @Post('recoverable')
  async recoverable(@Body() body: object) {
    return this.jobs.recoverable('1', body);
  }

  @Post('stamped-in-place')
  @Idempotent()
  async inPlace(
    @Body({ transform: (body: object) => Object.assign(body, { at: Math.random() }) }) body: object,
  ) {
    return body;
  }

  @Post('stamped-copy')
  @Idempotent()
  async copy(@Body({ transform: (body: object) => ({ ...body, at: Math.random() }) }) body: object) {
    return body;
  }

  @Post('rows/:count')
  @Idempotent()
  async rows(@Param('count') count: string) {
    return this.calls.run(Array.from({ length: Number(count) }, countedRow));
  }

  @Post('counted')
  @UseInterceptors(onlyCount)
  @Idempotent()
  async counted() {
    return this.calls.run(Array.from({ length: 30_000 }, countedRow));
  }

  @Post('counted-with-instance')
  @UseInterceptors(onlyCount)
  @Idempotent('count')
  async countedWithInstance() {
    return this.calls.run([...Array.from({ length: 29_999 }, countedRow), new URL('https://a.example')]);
  }
}

const parts = { controllers: [Routes], providers: [Jobs] };
const key = 'k1';
const KEYED = ['/client-key', '/business-key', '/own-fingerprint', '/argument-key'];
const REJECTED = { status: 400, code: 'IDEMPOTENCY_KEY_INVALID', outcome: 'not-started' };
const ambiguous = (amount: number) => ({ order: { $: 'undefined', amount } });

describeOnEachAdapter('the limits of a payload', parts, (app) => {
  it('responds with 400 to a body that is nested too deeply', async () => {
    for (const path of KEYED) {
      const response = await fetch((await app().nest.getUrl()) + path, {
        method: 'POST',
        headers: { 'Content-Type': 'application/json', 'Idempotency-Key': key, Connection: 'close' },
        body: '['.repeat(50_001) + ']'.repeat(50_001),
      });
      expect(await response.json()).toMatchObject({
        ...REJECTED,
        detail: expect.stringContaining('50000 levels'),
      });
    }
    expect(app().calls.count).toBe(0);
  });

  it('responds with 400 to arguments that are too large for a recovery', async () => {
    const response = await app().send('/recoverable', { body: [TEXT.repeat(70)] });
    expect(problemOf(response)).toMatchObject({
      sent: 400,
      detail: expect.stringContaining('65536 characters'),
    });
    expect(app().calls.count).toBe(0);
  });

  it("rejects $: 'undefined' beside other properties, and compares them once it is renamed", async () => {
    for (const path of KEYED)
      expect(problemOf(await app().send(path, { key, body: ambiguous(1) }))).toMatchObject({
        ...REJECTED,
        detail: expect.stringContaining('Rename'),
      });
    expect(app().calls.count).toBe(0);
    const renamed = (amount: number) =>
      app().send('/client-key', { key, body: { kind: 'undefined', amount } });
    expect([(await renamed(1)).status, (await renamed(2)).status]).toEqual([201, 422]);
  });

  it('accepts a property $ that hides nothing', async () => {
    const data = [
      { $: 'undefined' },
      { $: 'undefined', amount: undefined },
      { $: 'date', amount: 1 },
      { $: undefined, amount: 1 },
    ];
    expect(await app().nest.get(Jobs).byArguments(data)).toBe(data);
  });

  it('does not respond with 400 once a locked caller may have had an effect', async () => {
    const response = await app().send('/after-effect', { body: ambiguous(1) });
    expect(problemOf(response)).toMatchObject({ sent: 503, outcome: 'unknown' });
  });

  it('compares what a pipe has changed in place, but not what it adds to a copy', async () => {
    const retryOf = async (path: string) => (await app().twice(path, { key, body: {} }))[1].status;
    expect([await retryOf('/stamped-in-place'), await retryOf('/stamped-copy')]).toEqual([422, 201]);
  });

  it.each(['/counted', '/counted-with-instance'])(
    'stops reading a result at maxResultBytes, and replays what an interceptor has made of it: %s',
    async (path) => {
      const [, retry] = await app().twice(path, { key });
      expect([retry.text, app().calls.count]).toEqual(['{"count":30000}', 1]);
      expect(rowsRead).toBeLessThan(270);
    },
  );
});

const encryption = {
  encrypt: (text: string) => gzipSync(text).toString('base64'),
  decrypt: (text: string) => gunzipSync(Buffer.from(text, 'base64')).toString(),
};

describeOnEachAdapter('an encryption that compresses', { ...parts, idempotency: { encryption } }, (app) => {
  it('stores a result that fits only when it is compressed', async () => {
    const [first, retry] = await app().twice('/rows/1000', { key });
    expectReplay(retry);
    expect(retry.bytes.equals(first.bytes)).toBe(true);
  });

  it('stops reading a result at 16 MiB', async () => {
    const [, retry] = await app().twice('/counted', { key });
    expect([retry.text, app().calls.count]).toEqual(['{"count":30000}', 1]);
    expect(rowsRead).toBeLessThan(17_000);
  });
});

it("rejects $: 'undefined' in fingerprintOf()", () => {
  expect(() => fingerprintOf(ambiguous(1))).toThrow('FINGERPRINT_INCOMPLETE');
});
