/*
 * Renders the view that the server sends once a second. src/operations/dashboard/view.ts filters, sorts and judges.
 * Keys contain user input: render them only as text, never as HTML.
 */
import { render, type JSX } from 'preact';

import { Activity } from './activity.js';
import { checkConnection, connect } from './api.js';
import { ForgetAllDialog } from './bulk-dialogs.js';
import { CallDetail } from './call-detail.js';
import { callCount, Calls } from './calls.js';
import { Detail } from './detail.js';
import { callHash, classes, storeName } from './format.js';
import { Header } from './header.js';
import { Headline } from './headline.js';
import { Jobs } from './jobs.js';
import { LockTable } from './lock-table.js';
import { watchUrl, handleKey, keepRowFocus } from './navigation.js';
import { ReleaseDialog } from './release-dialog.js';
import { SettleDialog } from './settle-dialog.js';
import { isOutdated, onUpdate, state } from './state.js';
import { Search, Toolbar } from './toolbar.js';

function Dashboard(): JSX.Element {
  const { view, openId, openCall, releasing, settling, forgetting, toast } = state;
  return (
    <>
      <Header />
      <main>
        <Headline />
        <div class={openId || openCall ? 'wrap grid open' : 'wrap grid'}>
          <div>
            <Search />
            {view?.calls && <Calls calls={view.calls} />}
            {view && <Jobs view={view} />}
            <section class={classes({ locks: true, stale: isOutdated() })} aria-label="Held locks">
              {Boolean(view?.jobs?.list.length) && <h2 id="locks-title">Held locks</h2>}
              <Toolbar />
              {view?.only && (
                <p class="advice" id="partial">
                  {storeName(view)} {isOutdated() ? 'could not list its locks' : 'keeps no list of its locks'}
                  . You see those of {view.only}, the process that serves this page. Search for a key to look
                  up any lock.
                </p>
              )}
              {view && <LockTable view={view} />}
              <p class="keys small">
                <kbd>/</kbd> find &ensp; <kbd>↑</kbd> <kbd>↓</kbd> choose &ensp; <kbd>Enter</kbd> open &ensp;{' '}
                <kbd>Esc</kbd> back
              </p>
            </section>
          </div>
          {view && openCall && <CallDetail key={callHash(openCall)} view={view} address={openCall} />}
          {view && openId !== '' && <Detail key={openId} view={view} id={openId} />}
          {view && <Activity view={view} />}
        </div>
      </main>
      {releasing && <ReleaseDialog lock={releasing} />}
      {settling && <SettleDialog {...settling} />}
      {forgetting && <ForgetAllDialog text={forgetting} />}
      <div role="status">
        <div class="note" id="note" hidden={!toast}>
          {toast}
        </div>
      </div>
    </>
  );
}

function titlePrefix(): string {
  if (isOutdated()) return 'Store unavailable · ';
  const { troubled, calls } = state.view ?? {};
  const unfinished = calls ? callCount(calls) : 0;
  return (troubled ? `${troubled} stuck · ` : '') + (unfinished ? `${unfinished} unfinished · ` : '');
}

onUpdate(() => {
  keepRowFocus(() => render(<Dashboard />, document.getElementById('app') as HTMLElement));
  document.title = `${titlePrefix()}Who holds it?`;
});
addEventListener('hashchange', watchUrl);
addEventListener('keydown', handleKey);
document.addEventListener('visibilitychange', connect);
setInterval(checkConnection, 1_000);
watchUrl();
