// test/guarantees/idempotency/unanswered-requests.both.spec.ts sends real requests.
import channels from 'node:diagnostics_channel';

import { ManualClock } from '../../../test/lock-bench.js';
import { RequestWatch, UnansweredRequests } from './unanswered-requests.js';

const CHARGE = { method: 'POST', origin: 'https://pay.example', path: '/charges' };

let requests: UnansweredRequests;
beforeEach(() => void (requests = new UnansweredRequests(new ManualClock())));

function begin() {
  const native = { ...CHARGE };
  requests.begin(native, CHARGE);
  return native;
}

describe('a request', () => {
  it('has its answer if the server refuses it before its body is sent', () => {
    const native = begin();
    requests.answered(native, { statusCode: 413 });
    requests.sent(native, []);
    requests.failed(native);
    expect(requests.all).toEqual([]);
  });

  it('may be answered although its idempotency key has ended its watch', () => {
    const native = begin();
    requests.sent(native, ['Idempotency-Key', 'order-1']);
    requests.answered(native, { statusCode: 200 });
    expect(requests.all).toEqual([]);
  });

  it('stays unanswered if its retry gets only an interim response', () => {
    const first = begin();
    requests.sent(first, []);
    requests.failed(first);
    requests.answered(begin(), { statusCode: 100 });
    expect(requests.all).toMatchObject([CHARGE]);
  });
});

describe('the subscription to the requests of the process', () => {
  const spies = [jest.spyOn(channels, 'subscribe'), jest.spyOn(channels, 'unsubscribe')] as const;
  const subscriptions = () => spies[0].mock.calls.length - spies[1].mock.calls.length;
  afterAll(() => jest.restoreAllMocks());

  it('is shared by two services, and ends with the last one', () => {
    const [first, second] = [new RequestWatch(), new RequestWatch()];
    first.start();
    const ofOne = subscriptions();
    second.start();
    first.close();
    expect([ofOne > 0, subscriptions()]).toEqual([true, ofOne]);
    second.close();
    expect(subscriptions()).toBe(0);
  });

  it('is not begun again by a call after the end of its service', () => {
    const watch = new RequestWatch();
    watch.close();
    watch.start();
    const left = subscriptions();
    watch.close();
    expect(left).toBe(0);
  });
});
