import type { JSX } from 'preact';

import type { DashboardQuery } from '../src/dashboard/view.js';
import { changeQuery } from './api.js';
import { count, keyIn, lockHash } from './format.js';
import { COLUMNS, sortBy } from './lock-table.js';
import { searchField } from './navigation.js';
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

function openLockOfLogLine(): void {
  const text = searchField().value;
  if (keyIn(text) !== text.trim()) location.hash = lockHash(keyIn(text));
}

export function Toolbar(): JSX.Element {
  const { query, view } = state;
  return (
    <div class="tools">
      <div class="find">
        <label class="sr" for="find">
          Find a lock by key or holder, or paste a log line
        </label>
        <input
          id="find"
          type="search"
          autocomplete="off"
          spellcheck={false}
          placeholder="Key, holder, or paste a log line"
          onInput={searchSoon}
          onPaste={() => setTimeout(openLockOfLogLine)}
        />
        <kbd aria-hidden="true">/</kbd>
      </div>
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
