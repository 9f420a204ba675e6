import type { ForcedReleaseAnswer, LockStatus } from '../src/core/activity/lock-views.js';
import type { LockRow, DashboardQuery, DashboardView } from '../src/dashboard/view.js';
import type { CallRow } from '../src/dashboard/call-watch.js';
import type { CallDetails } from '../src/dashboard/routes.js';
import type { CallChange, ChangeReport } from '../src/idempotency/index.js';
import { keyIn, lockHash } from './format.js';
import { PAGE_SIZE, state, update, type CallQuery } from './state.js';

const STREAM_TIMEOUT_MS = 5_000;

/** Relative to the script, because a proxy may change the path. */
const urlOf = (path: string): URL => new URL(path, import.meta.url);
const isWatching = (): boolean => !state.paused && !document.hidden;

let stream: EventSource | undefined;
let lastEventAtMs = 0;

/** Subscribes to the views of the current query, unless the page is paused or hidden. */
export function connect(): void {
  stream?.close();
  if (!isWatching()) return;
  const { query } = state;
  const parameters = { ...query, find: keyIn(query.find), up: query.up ? '1' : '', limit: `${query.limit}` };
  lastEventAtMs = performance.now();
  stream = new EventSource(urlOf(`live?${new URLSearchParams(parameters)}`));
  stream.onmessage = ({ data }: MessageEvent<string>): void => {
    const view = JSON.parse(data) as DashboardView;
    lastEventAtMs = performance.now();
    update({ view, observedAtMs: Date.now() - view.ageMs, openId: query.open, disconnected: false });
    if (!state.opensFirstMatch) return;
    update({ opensFirstMatch: false });
    if (view.rows[0]) location.hash = lockHash(view.rows[0].id);
  };
}

export function checkConnection(): void {
  if (!isWatching() || performance.now() - lastEventAtMs < STREAM_TIMEOUT_MS) return;
  if (stream?.readyState === EventSource.CLOSED) connect(); // EventSource does not retry after an HTTP error
  update({ disconnected: true });
}

export function changeQuery(changes: Partial<DashboardQuery>): void {
  update({ query: { ...state.query, limit: PAGE_SIZE, ...changes }, paused: false, opensFirstMatch: false });
  connect();
}

export function togglePause(): void {
  update({ paused: !state.paused });
  connect();
}

export function lookUp(id: string): Promise<LockStatus | Error> {
  return request(`lock?id=${encodeURIComponent(id)}`, 'The application did not respond.');
}

export function forceRelease(
  { name, holder }: LockRow,
  reason: string,
): Promise<ForcedReleaseAnswer | Error> {
  return request('release', 'The application did not respond. Check whether the lock is free.', {
    method: 'POST',
    headers: { 'content-type': 'application/json' },
    body: JSON.stringify({ id: name, token: holder.token, reason }),
  });
}

export interface CallPage {
  readonly calls: readonly CallRow[];
  readonly next: string;
}

export function readCalls(after: string): Promise<CallPage | Error> {
  return request(`calls?${new URLSearchParams({ after })}`, 'The application did not respond.');
}

export function findCalls(address: CallQuery): Promise<readonly CallDetails[] | Error> {
  return request(`call?${new URLSearchParams(address)}`, 'The application did not respond.');
}

export function settle(id: string, change: CallChange): Promise<ChangeReport | Error> {
  return request('settle', 'The application did not respond. Check whether the call has changed.', {
    method: 'POST',
    headers: { 'content-type': 'application/json' },
    body: JSON.stringify({ key: id, ...change }),
  });
}

/** Never rejects. The application's guards and filters may respond with any body, so the status decides. */
async function request<Result>(
  path: string,
  noResponse: string,
  init?: RequestInit,
): Promise<Result | Error> {
  try {
    const response = await fetch(urlOf(path), init);
    if (response.ok) return (await response.json()) as Result;
    const { error } = (await response.json()) as { readonly error?: unknown };
    return new Error(
      typeof error === 'string'
        ? error
        : `The request failed with status ${response.status}. Reload the page.`,
    );
  } catch {
    return new Error(noResponse);
  }
}
