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
  const created = new Map<Handle, string>();
  const hook = createHook({
    init(_id, type, _trigger, handle: Handle) {
      if (handle.hasRef && !new Error().stack?.includes('@jest/reporters')) created.set(handle, type);
    },
  });
  afterEach(() => void hook.disable());
  return () => {
    created.clear();
    hook.enable();
    return () =>
      [...created].flatMap(([handle, type]) => (!handle._destroyed && handle.hasRef?.() ? type : []));
  };
}
