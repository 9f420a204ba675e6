import type { JSX } from 'preact';

import type { DashboardQuery } from '../src/operations/dashboard/view.js';
import { changeQuery } from './api.js';
import { count, keyIn } from './format.js';
import { COLUMNS, sortBy } from './lock-table.js';
import { openFirstMatch, searchField } from './navigation.js';
import { state } from './state.js';

const FILTERS = [
  ['all', 'All'],
  ['awaited', 'Awaited'],
  ['look', 'Need a look'],
] as const;
const DEBOUNCE_MS = 150;
let debounce: number | undefined;

function searchSoon(): void {
  clearTimeout(debounce);
  debounce = window.setTimeout(() => {
    const find = searchField().value;
    if (find !== state.query.find) changeQuery({ find }); // Enter may have sent it already
  }, DEBOUNCE_MS);
}

function openLogLine(): void {
  const text = searchField().value;
  if (keyIn(text) !== text.trim()) openFirstMatch();
}

/** The one search for locks and calls. */
export function Search(): JSX.Element {
  return (
    <div class="find">
      <label class="sr" for="find">
        Find a lock or a call by key, id or holder, or paste a log line
      </label>
      <input
        id="find"
        type="search"
        autocomplete="off"
        spellcheck={false}
        placeholder="Key, id, holder, or paste a log line"
        onInput={searchSoon}
        onPaste={() => setTimeout(openLogLine)}
      />
      <kbd aria-hidden="true">/</kbd>
    </div>
  );
}

export function Toolbar(): JSX.Element {
  const { query, view } = state;
  return (
    <div class="tools">
      <div class="only" role="group" aria-label="Show">
        {FILTERS.map(([only, label]) => (
          <button aria-pressed={only === query.only} onClick={() => changeQuery({ only })}>
            {label}
            <span>{view && count(view.counts[only])}</span>
          </button>
        ))}
      </div>
      <select
        class="sorting"
        aria-label="Sort by"
        value={query.sort}
        onChange={({ currentTarget }) => sortBy(currentTarget.value as DashboardQuery['sort'])}
      >
        {COLUMNS.map(([column, label]) => (
          <option value={column}>{label}</option>
        ))}
      </select>
    </div>
  );
}
