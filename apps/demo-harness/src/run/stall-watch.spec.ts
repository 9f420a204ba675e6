import { LONGEST_BOOT_MS, StallWatch } from './stall-watch.js';

describe('the stall watch', () => {
  const onStall = jest.fn();
  let isBooting: boolean;
  let watch: StallWatch;

  beforeEach(() => {
    jest.useFakeTimers();
    onStall.mockClear();
    isBooting = false;
    watch = new StallWatch(60_000, () => isBooting, onStall);
  });
  afterEach(() => jest.useRealTimers());

  it('reports once that nothing was paid for a while', () => {
    jest.advanceTimersByTime(59_000);
    watch.progress();
    jest.advanceTimersByTime(59_000);
    expect(onStall).not.toHaveBeenCalled();
    jest.advanceTimersByTime(100_000);
    expect(onStall.mock.calls).toEqual([['no invoice was paid for 60 s']]);
  });

  it('does not count the time in which workers boot', () => {
    isBooting = true;
    jest.advanceTimersByTime(200_000);
    isBooting = false;
    jest.advanceTimersByTime(59_000);
    expect(onStall).not.toHaveBeenCalled();
  });

  it('does not wait for a boot for ever', () => {
    isBooting = true;
    jest.advanceTimersByTime(LONGEST_BOOT_MS);
    expect(onStall.mock.calls).toEqual([['the workers did not boot within 600 s']]);
  });

  it('has no timer left once it was stopped', () => {
    watch.stop();
    watch.progress();
    expect(jest.getTimerCount()).toBe(0);
  });
});
