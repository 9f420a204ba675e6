import { createHook } from 'node:async_hooks';

interface Handle {
  hasRef?(): boolean | undefined;
  /** Of a timer that has fired or was cleared. */
  readonly _destroyed?: boolean;
}

/**
 * Call it at the top of a spec. The function that it returns starts watching, until the end of the test. Its result
 * lists the timers and handles that were created since then and still keep the process alive.
 *
 * `process.getActiveResourcesInfo()` would also count the timer with which Jest redraws its status once a second.
 */
export function handleWatcher(): () => () => string[] {
  let created: { handle: Handle; type: string; origin: Error }[] = [];
  const hook = createHook({
    init(_id, type, _trigger, handle: Handle) {
      if (handle.hasRef) created.push({ handle, type, origin: new Error() });
    },
  });
  // Reading a stack is slow, so that comes last.
  const openHandles = () =>
    created
      .filter(({ handle }) => !handle._destroyed && handle.hasRef?.())
      .filter(({ origin }) => !origin.stack?.includes('@jest/reporters'))
      .map(({ type }) => (type === 'Deadline' ? 'Timeout' : type)); // deadlines share one older timer
  afterEach(() => void hook.disable());
  return () => {
    created = [];
    hook.enable();
    return openHandles;
  };
}
