import type {
  LockDetails,
  LockRow,
  DashboardQuery,
  DashboardView,
} from '../src/operations/dashboard/view.js';
import type { CallAction, CallView } from '../src/idempotency/index.js';

/** A key or an id, and optionally `operation`, `caller` and `tenant`. */
export type CallQuery = Readonly<Record<string, string>> & { readonly key: string };

export const PAGE_SIZE = innerWidth < 640 ? 12 : 200;
const TOAST_MS = 8_000;

interface State {
  readonly query: DashboardQuery;
  readonly frozen: boolean;
  /** The latest view from the server. */
  readonly view?: DashboardView;
  /** When `view` was true, by the browser's clock. */
  readonly observedAtMs: number;
  /** The lock in the detail panel. It follows `query.open` once the view for that has arrived. */
  readonly openId: string;
  /** True while the application does not respond. */
  readonly disconnected: boolean;
  /** The lock in the release dialog, as it was when the dialog opened. */
  readonly releasing?: LockDetails;
  /** The call in the detail panel. */
  readonly openCall?: CallQuery;
  /** The call in the confirmation dialog, as it was when the dialog opened. */
  readonly settling?: { readonly call: CallView; readonly action: CallAction };
  /** The text that selects the calls in the dialog that forgets many. */
  readonly forgetting?: string;
  /** Counts the actions on this page, so that what is polled is read again. */
  readonly changes: number;
  /** True from Enter in the search field until the view for that search has arrived. */
  readonly opensFirstMatch?: boolean;
  readonly toast?: string;
}

export let state: State = {
  query: { find: '', only: 'all', sort: 'held', up: false, limit: PAGE_SIZE, open: '' },
  frozen: false,
  observedAtMs: 0,
  openId: '',
  disconnected: false,
  changes: 0,
};
let listener: (() => void) | undefined;
let toastTimer: number | undefined;

export function onUpdate(render: () => void): void {
  listener = render;
}

/** Renders synchronously, so the caller can move the focus afterwards. */
export function update(changes: Partial<State>): void {
  state = { ...state, ...changes };
  listener?.();
}

export function showToast(toast: string): void {
  update({ toast });
  clearTimeout(toastTimer);
  toastTimer = window.setTimeout(() => update({ toast: undefined }), TOAST_MS);
}

/** True while the application or the store is unavailable. */
export const isOutdated = (): boolean => state.disconnected || state.view?.awayMs != null;

export const remainingMs = (lock: LockRow): number =>
  Math.max(0, lock.remainingMs - (state.view?.ageMs ?? 0));
export const remainingSeconds = (lock: LockRow): number => Math.ceil(remainingMs(lock) / 1_000);
