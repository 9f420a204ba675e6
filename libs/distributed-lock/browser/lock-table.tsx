import type { JSX } from 'preact';
import { useRef } from 'preact/hooks';

import type { LockRow, DashboardQuery, DashboardView } from '../src/operations/dashboard/view.js';
import { readableKey } from '../src/core/activity/readable-keys.js';
import { changeQuery } from './api.js';
import { classes, heldFor, keyIn, lockHash, plural, processName } from './format.js';
import { search, searchField } from './navigation.js';
import { PAGE_SIZE, remainingSeconds, state } from './state.js';
import { KeyLink, LeaseBar } from './widgets.js';

type Column = DashboardQuery['sort'];
type Row = LockRow & { readonly released?: boolean };

export const COLUMNS: readonly (readonly [column: Column, label: string, className?: string])[] = [
  ['key', 'Key'],
  ['holder', 'Held by'],
  ['held', 'Held for', 'num'],
  ['left', 'Lease'],
  ['waiting', 'Waiting', 'num'],
  ['token', 'Token', 'token'],
];
const PIN_MS = 3_000;

export function sortBy(sort: Column): void {
  const { query } = state;
  changeQuery({ sort, up: query.sort === sort ? !query.up : sort === 'key' || sort === 'holder' });
}

/** While the pointer moves over the rows, they keep their places: released locks stay, new ones come last. */
function usePinnedRows(latest: readonly LockRow[]): [rows: readonly Row[], pin: () => void] {
  const shown = useRef<readonly Row[]>([]);
  const pinned = useRef({ untilMs: 0, selection: '' });
  const selection = JSON.stringify({ ...state.query, open: '' });
  if (performance.now() < pinned.current.untilMs && selection === pinned.current.selection) {
    const before = shown.current.map((row) => ({ ...row, released: true }));
    shown.current = [...new Map([...before, ...latest].map((row) => [row.id, row])).values()];
  } else shown.current = latest;
  return [shown.current, () => (pinned.current = { untilMs: performance.now() + PIN_MS, selection })];
}

/** The roles are explicit, because the narrow layout changes `display`, which drops table semantics. */
export function LockTable({ view }: { view: DashboardView }): JSX.Element {
  const { sort, up } = state.query;
  const [rows, pin] = usePinnedRows(view.rows);
  const order = up ? 'ascending' : 'descending';
  return (
    <>
      <table role="table" hidden={rows.length === 0}>
        <caption class="sr">Held locks. Up and down arrows move, Enter opens.</caption>
        <thead role="rowgroup">
          <tr role="row">
            {COLUMNS.map(([column, label, className]) => (
              <th
                role="columnheader"
                scope="col"
                class={className}
                aria-sort={column === sort ? order : undefined}
              >
                <button onClick={() => sortBy(column)}>{label}</button>
              </th>
            ))}
          </tr>
        </thead>
        <tbody role="rowgroup" id="rows" onPointerMove={pin}>
          {rows.map((lock) => (
            <TableRow key={lock.id} lock={lock} isOpen={lock.id === view.open?.id} />
          ))}
        </tbody>
      </table>
      {rows.length > 0 ? <Footer view={view} /> : <Empty />}
    </>
  );
}

function TableRow({ lock, isOpen }: { lock: Row; isOpen: boolean }): JSX.Element {
  const { id, holder, condition, waiting, released = false } = lock;
  const silent = condition === 'silent';
  const renewal = silent
    ? 'The holder has stopped renewing. The lock is free when its lease expires.'
    : 'The holder renews in time.';
  const lease = remainingSeconds(lock) > 0 ? `${remainingSeconds(lock)} s` : 'ended';
  const open = ({ target }: MouseEvent): void => {
    if (!(target as Element).closest('a') && !getSelection()?.toString()) location.hash = lockHash(id);
  };
  return (
    <tr role="row" class={classes({ gone: released, look: condition !== 'fine', on: isOpen })} onClick={open}>
      <td role="cell">
        <KeyLink id={id} />
      </td>
      <td role="cell" class="who">
        {processName(holder.name)}
        {lock.permits !== undefined && <span class="soft small"> · 1 of {lock.permits} permits</span>}
      </td>
      <td role="cell" class="for num">
        {heldFor(lock)}
      </td>
      <td role="cell" class={classes({ left: true, silent })} title={renewal}>
        <div>
          <LeaseBar lock={lock} />
          <span>{released ? 'released' : lease}</span>
        </div>
      </td>
      <td role="cell" class={waiting ? 'wait num' : 'wait num none'}>
        {waiting || '–'}
      </td>
      <td role="cell" class="token" title={String(holder.token)}>
        …{String(holder.token).slice(-8)}
      </td>
    </tr>
  );
}

function Footer({ view: { counts, rows, unlisted } }: { view: DashboardView }): JSX.Element {
  const { only, limit } = state.query;
  const more = counts[only] - rows.length;
  return (
    <>
      {more > 0 && (
        <div class="under">
          <button class="link" onClick={() => changeQuery({ limit: limit + PAGE_SIZE })}>
            Show {plural(more, 'more lock')}
          </button>
        </div>
      )}
      {unlisted > 0 && (
        <div class="under small">
          {plural(unlisted, 'more lock is', 'more locks are')} held: each process reports its 200 oldest.
        </div>
      )}
      <div class="under small">Locks that are held for less than a second are not listed.</div>
    </>
  );
}

function Empty(): JSX.Element {
  const { find, only } = state.query;
  const key = keyIn(find);
  const message = (title: string, text: JSX.Element | string, action?: JSX.Element): JSX.Element => (
    <div class="blank">
      <h2>{title}</h2>
      <p>{text}</p>
      {action}
    </div>
  );
  const reset = (): void => {
    search('', 'all');
    searchField().focus();
  };
  const showAll = (
    <button class="button" onClick={reset}>
      Show all locks
    </button>
  );
  if (key.includes(':'))
    return message(
      `No listed lock has the key ${readableKey(key)}`,
      'The list has only locks that are held now, and have been for more than a second.',
      <a class="button" href={lockHash(key)}>
        Look it up in the store
      </a>,
    );
  if (find)
    return message(
      `No held lock matches “${key}”`,
      'Try a part of the key, or the name of a process.',
      showAll,
    );
  if (only === 'look')
    return message(
      'Nothing needs a look',
      'No renewal is overdue, and no holder is known to take much longer than usual.',
      showAll,
    );
  if (only === 'awaited')
    return message('No waiters', 'Every call got its lock at once, or nearly so.', showAll);
  const decorator = <code>{"@Locked('invoice:<id>')"}</code>;
  return message(
    'No locks held',
    <>A lock shows up here while a method with {decorator} runs for longer than a second.</>,
  );
}
