import type { JSX } from 'preact';
import { useLayoutEffect, useState } from 'preact/hooks';

import { toggleFreeze } from './api.js';
import { classes, storeName } from './format.js';
import { isOutdated, state } from './state.js';

const THEME_KEY = 'lock-page-theme';
const prefersDark = matchMedia('(prefers-color-scheme: dark)');

export function Header(): JSX.Element {
  return (
    <header class="wrap top">
      <a class="brand" href="#/">
        <svg viewBox="0 0 16 16" aria-hidden="true">
          <rect y="3" width="10" height="4" rx="2" />
          <rect x="6" y="9" width="10" height="4" rx="2" />
        </svg>
        Who holds it?
      </a>
      <span class="soft" id="space">
        {state.view?.namespace}
      </span>
      <p class={classes({ store: true, away: isOutdated() })}>{storeStatus()}</p>
      <button class="button quiet" title="Stops or restarts the updates of this page" onClick={toggleFreeze}>
        {state.frozen ? 'Go live' : 'Freeze'}
      </button>
      <ThemeButton />
    </header>
  );
}

function storeStatus(): string {
  const { view, disconnected } = state;
  if (disconnected) return 'No connection';
  if (!view) return '';
  if (view.answerMs === null) return `${storeName(view)} does not respond`;
  return `${storeName(view)} responds in ${view.answerMs.toFixed(1)} ms`;
}

function ThemeButton(): JSX.Element {
  const [theme, setTheme] = useState(() => withStorage((storage) => storage.getItem(THEME_KEY)));
  useLayoutEffect(() => {
    if (!theme) return;
    document.documentElement.dataset.theme = theme;
    withStorage((storage) => storage.setItem(THEME_KEY, theme));
  }, [theme]);
  const isDark = theme ? theme === 'dark' : prefersDark.matches;
  return (
    <button class="button quiet" onClick={() => setTheme(isDark ? 'light' : 'dark')}>
      {isDark ? 'Light' : 'Dark'}
    </button>
  );
}

/** Null if the browser blocks storage for this page. */
function withStorage<T>(use: (storage: Storage) => T): T | null {
  try {
    return use(localStorage);
  } catch {
    return null;
  }
}
