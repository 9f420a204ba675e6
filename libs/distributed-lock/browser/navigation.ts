import { changeQuery, connect } from './api.js';
import { callHash, lockHash } from './format.js';
import { state, update, type CallQuery } from './state.js';

/* The URL, the keyboard and the focus. */

export const searchField = (): HTMLInputElement => document.getElementById('find') as HTMLInputElement;
const rowLinks = (): HTMLElement[] => [...document.querySelectorAll<HTMLElement>('#rows a')];

export function search(find: string, only = state.query.only): void {
  searchField().value = find;
  changeQuery({ find, only });
}

/**
 * Submits the search text, and opens the first match once the server has sent the results. It cannot use the rows on
 * screen, which may still belong to an earlier search.
 */
export function openFirstMatch(): void {
  changeQuery({ find: searchField().value });
  update({ opensFirstMatch: true });
}

function focusRow(link: HTMLElement | undefined): void {
  (link ?? searchField()).focus({ preventScroll: true });
}

/**
 * Runs `render` and restores the keyboard focus, which a row loses when it is moved or removed. If the focused row is
 * gone, the row now in its place gets the focus.
 */
export function keepRowFocus(render: () => void): void {
  const focused = document.activeElement as HTMLElement;
  const index = rowLinks().indexOf(focused);
  render();
  if (index < 0 || document.activeElement !== document.body) return;
  const links = rowLinks();
  focusRow(focused.isConnected ? focused : (links[index] ?? links.at(-1)));
}

function lockInUrl(): string {
  try {
    return decodeURIComponent(/^#\/lock\/(.+)$/.exec(location.hash)?.[1] ?? '');
  } catch {
    return '';
  }
}

function callInUrl(): CallQuery | undefined {
  const [, key, query] = /^#\/call\/([^?]+)\??(.*)$/.exec(location.hash) ?? [];
  try {
    return key
      ? { ...Object.fromEntries(new URLSearchParams(query)), key: decodeURIComponent(key) }
      : undefined;
  } catch {
    return undefined;
  }
}

export function watchUrl(): void {
  const { query, openId, openCall } = state;
  const open = lockInUrl();
  update({
    query: { ...query, open },
    openCall: callInUrl(),
    ...(open ? { frozen: false } : { openId: '' }),
  });
  connect();
  if (openId && !open) focusRow(rowLinks().find((link) => link.getAttribute('href') === lockHash(openId)));
  if (openCall && !open && !state.openCall)
    [...document.querySelectorAll<HTMLElement>('#calls a')]
      .find((link) => link.getAttribute('href') === callHash(openCall))
      ?.focus();
}

export function handleKey(event: KeyboardEvent): void {
  if (document.querySelector('dialog[open]') || event.ctrlKey || event.metaKey || event.altKey) return;
  const { key } = event;
  const target = event.target as HTMLElement;
  const field = searchField();
  if (key === '/' && !target.matches('input, select')) {
    event.preventDefault();
    field.focus();
  } else if (key === 'Escape') {
    if (state.query.open || state.openCall) location.hash = '#/';
    else if (state.query.find) search('');
  } else if (key === 'Enter' && target === field) {
    openFirstMatch();
  } else if ((key === 'ArrowDown' || key === 'ArrowUp') && target.matches('body, #find, #rows *')) {
    event.preventDefault();
    const links = rowLinks();
    const next = links.indexOf(target) + (key === 'ArrowDown' ? 1 : -1);
    (next < 0 ? field : (links[next] ?? links.at(-1)))?.focus();
  }
}
