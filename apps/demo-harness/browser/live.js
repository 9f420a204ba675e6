/*
 * The page of the demo. A few times a second the server sends what to show: src/live/live-view.ts has the shapes, and decides what is true.
 * Names of customers come from a file. So text always goes in as text: there is no innerHTML here.
 */

const $ = (id) => document.getElementById(id);

/** Makes an element: `h('b', { class: 'key' }, 'text')`. */
function h(tag, props, ...kids) {
  const el = document.createElement(tag);
  for (const [name, value] of Object.entries(props ?? {})) el.setAttribute(name, value);
  el.append(...kids.flat().filter((kid) => kid != null && kid !== false));
  return el;
}
const b = (text) => h('b', {}, text);
const set = (el, text) => {
  if (el.textContent !== text) el.textContent = text;
};
const plural = (n, one, many = `${one}s`) => `${n.toLocaleString('en')} ${n === 1 ? one : many}`;
const seconds = (ms) => `${(ms / 1000).toFixed(1)} s`;
/** `6142.92 EUR` → `6,142.92 EUR`. */
const money = (text) => text.replace(/\B(?=(\d{3})+(?!\d))(?<!\.\d*)/g, ',');

const order = (what) =>
  fetch('live', {
    method: 'POST',
    headers: { 'Content-Type': 'application/json' },
    body: JSON.stringify(what),
  }).catch(() => lost());

/* The conclusion on top */

function drawVerdict({ unsafe, invoices, charges, customersChargedTwice: twice, store, incidents }) {
  const sums = `${plural(invoices, 'invoice')}, ${plural(charges, 'charge')}, `;
  const show = (kind, counts, conclusion, because) => {
    $('verdict').className = `verdict ${kind}`;
    set($('counts'), counts);
    set($('conclusion'), conclusion);
    set($('because'), because);
    set($('said'), kind ? counts + conclusion : '');
  };
  $('safe').setAttribute('aria-pressed', String(!unsafe));
  $('unsafe').setAttribute('aria-pressed', String(unsafe));
  if (store === 'away')
    return show(
      'look',
      'The lock store is unavailable. ',
      '',
      'No worker gets a lock, so payments stop. The store recovers automatically.',
    );
  if (twice)
    return show(
      'away',
      '',
      `${plural(twice, 'customer was', 'customers were')} charged twice.`,
      `${sums}and no worker was stopped. The lock expired while its owner was working, and a second worker paid the same invoice.`,
    );
  if (incidents.length > 0) return show('away', sums, 'and something went wrong.', incidents.at(-1));
  if (invoices === 0) return show('', 'Workers are starting …', '', '\u00a0');
  return show(
    '',
    sums,
    'nothing charged twice.',
    unsafe
      ? 'This lock is a key with a time to live, as many write it themselves. Pause a worker.'
      : 'Each invoice comes twice, and four processes pay. Pause one, or kill one: the sums stay right.',
  );
}

/* Workers: their rows are kept, so that no button moves away from under a finger */

const lanes = [];

function makeLane() {
  const [name, before, does, more, bar] = [
    h('b', {}),
    h('span', { class: 'soft small' }),
    h('p', { class: 'does' }),
    h('p', { class: 'soft small does' }),
    h('i'),
  ];
  const leads = h('span', { class: 'leads' }, 'leads');
  const button = (text, what) => {
    const el = h('button', { class: 'button' }, text);
    el.onclick = () => order({ do: what, worker: name.textContent });
    return el;
  };
  const [pause, kill] = [button('Pause', 'pause'), button('Kill', 'kill')];
  const lease = h('span', { class: 'lease', 'aria-hidden': 'true' }, bar);
  const el = h(
    'li',
    {},
    h('p', { class: 'name' }, name, leads, before),
    h('div', {}, does, lease, more),
    h('div', { class: 'acts' }, pause, kill),
  );
  $('workers').append(el);
  return {
    update(lane, leaseMs, leader) {
      const isPaused = lane.state === 'paused';
      set(name, lane.worker);
      set(before, lane.instead ? `replaces ${lane.instead}` : '');
      leads.hidden = lane.worker !== leader;
      set(does, doing(lane));
      set(more, detail(lane));
      bar.style.transform = `scaleX(${(lane.leaseLeftMs / leaseMs).toFixed(3)})`;
      el.className = isPaused ? 'look' : lane.state === 'holds' ? '' : 'none';
      pause.disabled = isPaused || lane.willPause;
      pause.setAttribute('aria-label', `Pause ${lane.worker}`);
      kill.setAttribute('aria-label', `Kill ${lane.worker}`);
    },
  };
}

function doing({ state, invoice, instead, leaseLeftMs }) {
  const about = invoice && `${invoice.invoiceId}, ${invoice.customer}`;
  if (state === 'starts') return instead ? `${instead} was killed. This one starts` : 'Starts';
  if (state === 'paused')
    return leaseLeftMs > 0 ? `Paused with ${about}` : `Paused, and its lease on ${about} has expired`;
  if (state === 'idle') return 'Waits for an invoice';
  return state === 'waits' ? `Requests ${about}` : `Pays ${about}`;
}

function detail({ state, token, invoice, successor, wakesInMs, willPause }) {
  if (state === 'paused')
    return `${successor ? `${successor} has taken over` : 'No worker has taken over yet'}. Wakes up in ${seconds(wakesInMs)}`;
  if (willPause) return 'Will be paused in the middle of its next payment';
  if (state === 'holds') return `${money(invoice.amount)}, token …${String(token).slice(-8)}`;
  if (state === 'waits' && successor) return `${successor} had it last`;
  return '\u00a0';
}

/* What was stopped, and what was not */

let drawnState;
function drawStories({ unsafe, chargedTwice, late, rejected, repeated, lastRepeated }) {
  const state = JSON.stringify([unsafe, chargedTwice.length, rejected, repeated]);
  if (state === drawnState) return;
  drawnState = state;
  const count = (id, n) => set($(id), n ? n.toLocaleString('en') : '');
  $('twice').hidden = chargedTwice.length === 0;
  count('twice-count', chargedTwice.length);
  $('twice-list').replaceChildren(...chargedTwice.slice(0, 5).map(twiceItem));
  count('late-count', rejected);
  set(
    $('late-text'),
    unsafe
      ? 'An ordinary lock rejects nothing.'
      : rejected
        ? 'These workers woke up when their time was over.'
        : 'No stale writes yet. Pause a worker.',
  );
  $('late').replaceChildren(...late.map(lateItem));
  count('repeated-count', repeated);
  set(
    $('repeated'),
    lastRepeated ? repeatedText(lastRepeated) : unsafe ? 'An ordinary lock keeps no receipts.' : '',
  );
}

const twiceItem = ({ customer, amount, invoiceId }) =>
  h(
    'li',
    {},
    b(customer),
    ` paid ${money(amount)} more than once`,
    h('p', { class: 'soft small' }, invoiceId),
  );

function lateItem({ wanted, worker, other, invoiceId, customer, amount }) {
  const what = {
    charge: `charge ${customer} ${money(amount)}`,
    save: `save ${invoiceId}`,
    transfer: 'finish a transfer',
  }[wanted];
  const after = other ? `after ${other} had taken over` : 'after its time was up';
  return h(
    'li',
    {},
    relay(worker, other),
    h('p', {}, b(worker), ` wanted to ${what} ${after}. `, b('Rejected.')),
  );
}

const repeatedText = ({ worker, other, invoiceId }) =>
  `${worker} retried ${invoiceId}, and got the receipt ${other ? `of ${other}` : 'of its first call'}.`;

/** Who held it, who took over, where the late one was stopped: as on the page of the locks. */
function relay(late, successor) {
  const bar = (cls, left, right) => {
    const el = h('i', { class: cls });
    el.style.left = left;
    if (right) el.style.right = right;
    return el;
  };
  const lane = (name, ...bars) => [h('span', {}, name), h('span', { class: 'lane' }, bars)];
  return h(
    'div',
    { class: 'relay', 'aria-hidden': 'true' },
    lane(late, bar('held past', '0', '60%'), bar('gone', '40%', '15%'), bar('x', '85%')),
    successor ? lane(successor, bar('held now', '45%', '0')) : [],
  );
}

/* What goes on beside the invoices */

function drawBank({ accounts, together, difference, transfers, jobs }) {
  set($('together'), money(together));
  $('together').classList.toggle('much', difference !== null);
  const moved = plural(transfers, 'transfer');
  set(
    $('moved'),
    difference
      ? `${money(difference.replace('-', ''))} ${difference.startsWith('-') ? 'are missing' : 'came from nowhere'} after ${moved}. A worker woke up, and wrote over what others had done.`
      : `The same as before ${moved}. Each changes two accounts, under two locks.`,
  );
  const rows = accounts.map(({ name, amount }) => [h('dt', {}, name), h('dd', {}, money(amount))]);
  $('accounts').replaceChildren(...rows.flat());
  $('reports').hidden = $('leaders').hidden = !jobs;
  if (jobs) drawJobs(jobs);
}

function drawJobs({ nights, reports, latestBy, leaders, terms }) {
  set($('written'), plural(reports, 'report'));
  const late = nights - reports;
  set(
    $('nights'),
    `${late > 0 ? `For ${nights} nights. Another worker is about to write what is missing.` : 'One for each night.'} All workers have the schedule, and a night lasts 2 seconds.`,
  );
  set($('leader'), leaders[0] ? leaders[0] : 'No leader yet');
  set($('term'), `Term ${terms}. It reads exchange rates. Pause it or kill it, and another one takes over.`);
  drawNames('writers', latestBy);
  drawNames('terms', leaders);
}

/** `worker 3`, `worker 1` → 3 1, the newest first. */
function drawNames(list, names) {
  $(list).replaceChildren(
    ...names.map((name) => h('li', { title: name, 'aria-label': name }, name.replace('worker ', ''))),
  );
}

function drawMoney(rows) {
  const cells = ({ owed, charged, tooMuch }) => [
    h('td', {}, money(owed)),
    h('td', {}, money(charged)),
    h('td', { class: tooMuch ? 'much' : '' }, tooMuch ? money(tooMuch) : '–'),
  ];
  $('money').replaceChildren(...rows.map((row) => h('tr', {}, cells(row))));
}

/* What the server says */

function draw(view) {
  drawVerdict(view);
  for (const [i, lane] of view.lanes.entries())
    (lanes[i] ??= makeLane()).update(lane, view.leaseMs, view.bank.jobs?.leaders[0]);
  set($('queue'), `${plural(view.waiting, 'message waits', 'messages wait')}`);
  const cut = $('cut');
  cut.disabled = view.store !== 'there';
  set(
    cut,
    { there: 'Cut the store', away: 'The store is unavailable …', none: 'This store cannot be cut' }[
      view.store
    ],
  );
  drawStories(view);
  drawBank(view.bank);
  drawMoney(view.money);
}

function lost() {
  $('verdict').className = 'verdict away';
  set($('counts'), '');
  set($('conclusion'), 'The demo has ended.');
  set($('because'), 'Start it again with npm run demo -- --serve. This page reconnects automatically.');
}

$('cut').onclick = () => order({ do: 'cut' });
$('safe').onclick = () => order({ do: 'lock', unsafe: false });
$('unsafe').onclick = () => order({ do: 'lock', unsafe: true });

const stream = new EventSource('live');
stream.onmessage = ({ data }) => draw(JSON.parse(data));
stream.onerror = lost;
