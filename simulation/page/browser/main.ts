import type { Act } from '../../world/story.js';
import type { Tape } from '../../world/tape.js';
import { Costs } from './costs.js';
import { byId, make, put } from './elements.js';
import { doubts, linkTo, minuteIn, printOfMinute, seal } from './link.js';
import { DEFAULTS, lostBy, MINUTE_MS, waitedBy, type Minute } from './minute.js';
import { opening, type Beat } from './opening.js';
import { Picture } from './picture.js';
import { caption, euros, isInside, lineOf, NAMES, seconds, who } from './words.js';
import { Workers } from './workers.js';
import { record } from './record.js';
import { VERSION } from './world.js';

const HELLO = 'Now you. Freeze a worker that has the lock. When another one is in, wake it up.';
const SLOWLY = 1 / 8;
/** Whoever breaks a lock for the first time should see that it was their own doing. */
const QUIET_MS = 15_000;

// Whoever has made the site dark wants this page dark, too.
const chosen = localStorage.getItem('vitepress-theme-appearance');
if (chosen === 'dark' || chosen === 'light') document.documentElement.style.colorScheme = chosen;

const main = document.querySelector('main') as HTMLElement;
const time = byId<HTMLInputElement>('time');
const picture = new Picture(byId<HTMLCanvasElement>('view'));
const workers = new Workers(act);
const costs = new Costs((chosen) => {
  start({ ...minute, ...chosen, quietMs: 0, acts: [] });
  scrollTo({ top: 0, behavior: 'smooth' });
});

let minute: Minute = { ...DEFAULTS, seed: 1 };
let tape: Tape = record(minute);
let atMs = 0;
let isPlaying = false;
let isSlow = false;
/** What comes later in this minute is not given away. */
let seenMs = 0;
/** Said instead of the news, until this time. */
let greeting = { text: '', untilMs: 0 };
/** How the last sentence of the minute begins. */
let begins = '';
/** Shows how to break the lock, and then what prevents it. */
let hints = false;
/** The opening story. Empty once it is over. */
let beats: readonly Beat[] = [];
let beat = 0;
let beatSpentMs = 0;

// ---- which minute is played

/** Also what has been seen of it already is different then, and the page says so. */
function change(part: Partial<Minute>): void {
  begins = `The same minute, with another ${part.lock ? 'lock' : 'setting'}`;
  greeting = { text: `${begins}.`, untilMs: atMs + 2_500 };
  choose({ ...minute, ...part });
}

function choose(next: Minute): void {
  minute = next;
  tape = record(minute);
  put(byId('notice'), '');
  showSettings();
  clearTimeout(addressing);
  addressing = setTimeout(writeAddress, 250); // browsers reject a hundred changes in a row
  render(true);
}

let addressing: ReturnType<typeof setTimeout> | undefined;
function writeAddress(more = ''): void {
  if (beats.length === 0)
    history.replaceState(null, '', `#${linkTo(minute)}${seal(VERSION, printOfMinute(tape))}${more}`);
}

function start(next: Minute, fromMs?: number, hello = '', helloMs = 0): void {
  main.classList.remove('telling');
  for (const element of document.querySelectorAll<HTMLElement>('.later')) element.inert = false;
  beats = [];
  begins = 'One minute';
  isPlaying = true;
  // An empty account is of no interest, so the view begins just before a worker acquires the lock.
  atMs = seenMs = fromMs ?? Math.max(0, (record(next).grants[0]?.fromMs ?? 0) - 400);
  greeting = { text: hello, untilMs: atMs + helloMs };
  choose(next);
}

function startOpening(): void {
  beats = opening(record);
  byId('beats').innerHTML = beats.map(() => '<li><i></i></li>').join('');
  main.classList.add('telling');
  for (const element of document.querySelectorAll<HTMLElement>('.later')) element.inert = true;
  history.replaceState(null, '', location.pathname + location.search);
  scrollTo({ top: 0 });
  isPlaying = true;
  goToBeat(0);
}

function goToBeat(next: number): void {
  const now = beats[next];
  if (!now) return endIntroduction();
  beat = next;
  beatSpentMs = 0;
  ({ minute, tape, fromMs: atMs } = now);
  showSettings();
  render(true);
}

function endIntroduction(lock: Minute['lock'] = DEFAULTS.lock): void {
  hints = true;
  const isLeaving = document.activeElement?.closest('.story'); // these buttons go away
  start({ ...DEFAULTS, lock, seed: newSeed(), quietMs: QUIET_MS }, undefined, HELLO, 7_000);
  if (isLeaving) byId('play').focus({ preventScroll: true });
}

const newSeed = (): number => Math.floor(Math.random() * 100_000);

/** What is done by hand is a part of the minute from this moment on. What was done later is forgotten. */
function act(machine: number, what: Act['what']): void {
  if (beats.length > 0 || atMs >= MINUTE_MS) return;
  atMs = seenMs = Math.ceil(atMs);
  greeting.text = '';
  const acts = [...minute.acts.filter((old) => old.atMs <= atMs), { atMs, machine, what }];
  choose({ ...minute, acts, quietMs: atMs < minute.quietMs ? atMs + QUIET_MS : minute.quietMs });
}

// ---- what is on the screen

function render(isNew = false): void {
  picture.draw({
    tape,
    lock: minute.lock,
    atMs,
    zoom: beats.length > 0 ? 1.2 : 1,
    isGliding: isPlaying && !isNew,
  });
  const lost = lostBy(tape, atMs);
  showToll('lost', lost, euros(lost), isNew);
  const waitedMs = waitedBy(tape, atMs);
  showToll('waited', waitedMs, `${(waitedMs / 1_000).toFixed(waitedMs ? 1 : 0)} s`, true);
  put(byId('balance'), euros(tape.balances.findLast((step) => step.atMs <= atMs)?.balance ?? 0));
  const canAct = beats.length === 0 && atMs < MINUTE_MS;
  workers.show(tape, atMs, { acts: minute.acts, canAct, hints: hints && canAct && !isBrokenByHand() });
  showWords();
  if (beats.length > 0) showBeat();
  else showTime();
}

const tolls = { lost: 0, waited: 0 };
function showToll(name: keyof typeof tolls, amount: number, text: string, isQuiet: boolean): void {
  const toll = byId(name);
  put(toll.lastElementChild as Element, text);
  toll.classList.toggle('bad', amount > 0);
  if (amount !== tolls[name]) toll.classList.remove('hit');
  if (amount > tolls[name] && !isQuiet) requestAnimationFrame(() => toll.classList.add('hit'));
  tolls[name] = amount;
}

function showBeat(): void {
  const { text, seconds: lasts } = beats[beat] as Beat;
  say(text);
  [...byId('beats').children].forEach((li, i) => {
    const share = i === beat ? Math.min(1, beatSpentMs / lasts / 1_000) : Number(i < beat);
    (li.firstChild as HTMLElement).style.width = `${100 * share}%`;
  });
  put(byId('hold'), isPlaying ? 'Pause' : 'Go on');
}

function showTime(): void {
  const isOver = atMs >= MINUTE_MS;
  const news = isOver
    ? ending()
    : atMs < greeting.untilMs && greeting.text
      ? greeting.text
      : caption(tape, atMs);
  say(news ?? everydayBusiness(), !news);
  put(byId('play'), isOver ? 'Again' : isPlaying ? 'Pause' : 'Play');
  put(byId('clock'), `${(atMs / 1_000).toFixed(1)} s`);
  if (document.activeElement !== time || isPlaying) time.value = String(atMs);
  const hits = tape.steps.filter((step) => step.lost && step.atMs <= seenMs);
  if (hits.length === byId('hits').childElementCount) return;
  byId('hits').replaceChildren(
    ...hits.map((hit) => {
      const mark = make('i');
      mark.style.left = `${(100 * hit.atMs) / MINUTE_MS}%`;
      return mark;
    }),
  );
}

let said = '';
function say(text: string, isEveryday = false): void {
  if (text === said) return;
  said = text;
  const element = byId('caption');
  element.className = isEveryday ? 'idle' : '';
  element.ariaLive = isEveryday ? 'off' : 'polite';
  element.innerHTML = `<span>${text}</span>`;
}

const isBrokenByHand = (): boolean => minute.acts.length > 0 && lostBy(tape, atMs) > 0;

function everydayBusiness(): string {
  if (hints && isBrokenByHand()) return 'You did it. Now choose <b>With a fence</b>, for the same seconds.';
  const holder = NAMES.findIndex((_, worker) => isInside(tape, worker, atMs));
  return holder < 0 ? 'The lock is free.' : `${who(holder)} has the lock.`;
}

function ending(): string {
  const lost = lostBy(tape, MINUTE_MS);
  if (lost > 0)
    return `${begins}, and <b class="bad">${euros(lost)} is gone.</b> No call failed. Try the same minute with a fence.`;
  const rejected = tape.steps.filter((step) => step.what === 'is refused' && step.atMs <= MINUTE_MS).length;
  if (minute.lock === 'fenced')
    return `${begins}, and <b class="good">nothing is lost.</b> ${rejected} stale ${rejected === 1 ? 'write was' : 'writes were'} rejected.`;
  return `${begins}, and nothing is lost. This time.`;
}

function showSettings(): void {
  for (const radio of document.querySelectorAll<HTMLInputElement>('[name=lock]'))
    radio.checked = radio.value === minute.lock;
  const { ttlMs, freezeMs, lostPercent } = minute;
  const texts = {
    ttlMs: seconds(ttlMs),
    freezeMs: freezeMs ? `about ${seconds(freezeMs)} or more` : 'never',
    lostPercent: `${lostPercent} %`,
  };
  for (const slider of document.querySelectorAll<HTMLInputElement>('.sliders input')) {
    const name = slider.id as keyof typeof texts;
    slider.value = String(minute[name]);
    slider.ariaValueText = texts[name];
    put(slider.previousElementSibling as Element, texts[name]);
  }
  if (beats.length === 0) costs.use(minute);
}

let logged: Tape | undefined;
function showWords(): void {
  if (!byId<HTMLDetailsElement>('words').open) return;
  const log = byId('log');
  const steps = tape.steps.filter((step) => step.atMs <= atMs);
  if (logged === tape && log.childElementCount === steps.length) return;
  logged = tape;
  log.innerHTML = steps
    .map((step) => `<li><time>${(step.atMs / 1_000).toFixed(2)} s</time>${lineOf(step, tape)}</li>`)
    .join('');
  log.scrollTop = log.scrollHeight;
}

// ---- time

function togglePlay(): void {
  if (atMs >= MINUTE_MS) [atMs, isPlaying] = [0, false];
  isPlaying = !isPlaying;
  render();
}

function goTo(nextMs: number): void {
  isPlaying = false;
  atMs = nextMs;
  seenMs = Math.max(seenMs, atMs);
  render(true);
}

function toggleSlow(): void {
  isSlow = !isSlow;
  byId('slow').ariaPressed = String(isSlow);
  byId('slow').classList.toggle('main', isSlow);
}

const step = (): void => goTo(tape.steps.find((one) => one.atMs > atMs + 0.01)?.atMs ?? MINUTE_MS);

let lastFrameMs = performance.now();
function frame(nowMs: number): void {
  if (!main.isConnected) return; // a story of the simulation is shown instead
  const passedMs = Math.min(100, Math.max(0, nowMs - lastFrameMs)); // the first frame may carry an older time
  lastFrameMs = nowMs;
  const now = beats[beat];
  const isMoving = isPlaying;
  if (isPlaying && now) {
    beatSpentMs += passedMs;
    atMs = now.fromMs + (now.toMs - now.fromMs) * Math.min(1, beatSpentMs / now.seconds / 1_000);
    if (beatSpentMs >= now.seconds * 1_000) goToBeat(beat + 1);
  } else if (isPlaying) {
    atMs = Math.min(MINUTE_MS, atMs + passedMs * (isSlow ? SLOWLY : 1));
    seenMs = Math.max(seenMs, atMs);
    if (atMs >= MINUTE_MS) isPlaying = false;
  }
  if (isMoving) render();
  requestAnimationFrame(frame);
}

// ---- what the visitor does

async function share(): Promise<void> {
  const loss = tape.steps.findLast((one) => one.lost && one.atMs <= seenMs);
  clearTimeout(addressing);
  writeAddress(`&at=${Math.max(0, Math.round((loss?.atMs ?? 0) - 6_000))}`);
  const feedback = await navigator.clipboard.writeText(location.href).then(
    () => 'Copied',
    () => 'It is in the address',
  );
  put(byId('share'), feedback);
  setTimeout(() => put(byId('share'), 'Copy link'), 1_800);
}

const clicks: Readonly<Record<string, () => unknown>> = {
  play: togglePlay,
  step,
  slow: toggleSlow,
  fresh: () => start({ ...minute, seed: newSeed(), quietMs: 0, acts: [] }),
  share,
  skip: () => endIntroduction(),
  next: () => goToBeat(beat + 1),
  hold: togglePlay,
  again: startOpening,
};
for (const [id, run] of Object.entries(clicks)) byId(id).onclick = run;
time.oninput = () => goTo(Number(time.value));
byId('words').ontoggle = showWords;
for (const radio of document.querySelectorAll<HTMLInputElement>('[name=lock]'))
  radio.onclick = () => {
    const lock = radio.value as Minute['lock'];
    if (beats.length > 0) endIntroduction(lock);
    else if (lock !== minute.lock) change({ lock });
  };
for (const slider of document.querySelectorAll<HTMLInputElement>('.sliders input'))
  slider.oninput = () => change({ [slider.id]: Number(slider.value) });

addEventListener('keydown', (event) => {
  const { tagName } = event.target as HTMLElement;
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  const isNarrating = beats.length > 0;
  if (event.key === ' ' && !['BUTTON', 'SUMMARY'].includes(tagName)) {
    event.preventDefault();
    togglePlay();
  }
  if (event.key === 'ArrowRight' && tagName !== 'INPUT') (isNarrating ? clicks['next'] : step)?.();
  if (event.key === 's' && !isNarrating) toggleSlow();
  if (/^[123]$/.test(event.key)) workers.press(Number(event.key) - 1);
});
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => {
  picture.readColours();
  render();
});
addEventListener('resize', () => render());
addEventListener('hashchange', () => (main.isConnected ? open() : location.reload()));

function open(): void {
  const link = new URLSearchParams(location.hash.slice(1));
  if (link.has('story')) return void document.head.append(Object.assign(make('script'), { src: 'story.js' }));
  const sent = minuteIn(link);
  if (!sent) return startOpening();
  const fromMs = Math.min(MINUTE_MS, Math.max(0, Number(link.get('at')) || 0));
  start(
    sent,
    fromMs,
    link.has('at') ? 'This minute comes from a link. Keep an eye on the money.' : '',
    3_000,
  );
  put(byId('notice'), doubts(link, VERSION, printOfMinute(tape)) ?? '');
}

open();
requestAnimationFrame(frame);
