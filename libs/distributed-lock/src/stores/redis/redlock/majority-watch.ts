// Combines the release notifications of all Redlock servers into one. The Redlock store's `watch()` calls it.

import type { KeyWatch } from '../../../core/index.js';
import { majorityOf } from './poll.js';
import type { RedlockNode } from './redlock-node.js';

/**
 * The servers publish one release at slightly different times. A waiter that retried after the first notification would
 * find the other servers still busy.
 */
const COALESCE_MS = 1;

/** Subscribes on every server. The watch counts as subscribed while a majority is. */
export function watchMajority(nodes: readonly RedlockNode[], key: string, wake: () => void): KeyWatch {
  let timer: NodeJS.Timeout | undefined;
  const scheduleWake = (): void => {
    timer ??= setTimeout(() => {
      timer = undefined;
      wake();
    }, COALESCE_MS);
  };
  const watches = nodes.map((node) => node.watch(key, scheduleWake));
  return {
    get hears() {
      return watches.filter(({ hears }) => hears).length >= majorityOf(nodes.length);
    },
    stop() {
      clearTimeout(timer);
      for (const watch of watches) watch.stop();
    },
  };
}
