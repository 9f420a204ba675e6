import { useEffect, useState } from 'preact/hooks';

import { state } from './state.js';

const REFRESH_MS = 2_000;

/**
 * Reads now, after each action on this page, and every few seconds while the page is live.
 *
 * @param subject identifies what `read` reads. The result for another one is never returned
 */
export function usePolled<T>(subject: string, read: () => Promise<T> | T): T | undefined {
  const [latest, setLatest] = useState<{ readonly subject: string; readonly value: T }>();
  useEffect(() => {
    let timer: number | undefined;
    let isOpen = true;
    const refresh = async (isFirst = false): Promise<void> => {
      const next =
        isFirst || !(state.frozen || document.hidden) ? { subject, value: await read() } : undefined;
      if (!isOpen) return;
      if (next) setLatest(next);
      timer = window.setTimeout(() => void refresh(), REFRESH_MS);
    };
    void refresh(true);
    return () => {
      isOpen = false;
      clearTimeout(timer);
    };
  }, [subject, state.changes]);
  return latest?.subject === subject ? latest.value : undefined;
}
