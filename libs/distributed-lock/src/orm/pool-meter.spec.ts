import { PoolMeter } from './pool-meter.js';

const request = (meter: PoolMeter, count: number) => Array.from({ length: count }, () => meter.request());

describe('PoolMeter', () => {
  it('reports no queue for a burst that the pool has room for', () => {
    const meter = new PoolMeter();
    const first = meter.request();
    first.begun();
    const burst = request(meter, 20);
    first.ended();
    const loads = burst.map((transaction) => (transaction.begun(), meter.load));
    expect(new Set(loads)).toEqual(new Set([undefined]));
  });

  it('reports the queue of a full pool until it is empty', () => {
    const meter = new PoolMeter();
    const all = request(meter, 8);
    for (const transaction of all.slice(0, 2)) transaction.begun();
    const queued = all.map((transaction, index) => {
      transaction.ended();
      all[index + 2]?.begun();
      return meter.load?.queued;
    });
    expect(queued).toEqual([undefined, 4, 3, 2, 1, undefined, undefined, undefined]);
  });

  it('does not take transactions that fail to begin for a queue', () => {
    const meter = new PoolMeter();
    const [first, ...failing] = request(meter, 5);
    request(meter, 3);
    for (const transaction of failing) transaction.ended();
    first?.begun();
    expect(meter.load).toBeUndefined();
  });
});
