import { headOf } from '../../timeline.js';
import type { Note } from '../../world/witness.js';
import { make } from './elements.js';
import { doubts, printOfNotes, storyIn } from './link.js';
import { live, VERSION } from './world.js';

/** More than this is too long to read. */
const MOST_NOTES = 200;
const SERVERS = ['the lock server', 'the database', 'the record server'];
const PROCESS = /\bm(\d)\.\d+/;

/** Shows a story that `npm run simulate` has found. It needs everything of the simulated world, so it is loaded only then. */
function show(): void {
  const link = new URLSearchParams(location.hash.slice(1));
  const story = storyIn(link);
  const { notes, broken } = live(story, { takesNotes: true });
  const main = make('main', 'found', '<h1>A story that the simulation has found</h1><p id="caption"></p>');
  const end = make('span', '', broken ? 'Broken promise: <b class="bad"></b>' : 'Every promise was kept.');
  end.querySelector('b')?.append(`${broken?.promise}.`);
  main.lastElementChild?.append(end);
  for (const text of [doubts(link, VERSION, printOfNotes(notes)), headOf(story)])
    if (text) main.append(Object.assign(make('p', 'quiet'), { textContent: text }));
  main.append(timeline(notes, story.machines));
  document.head.append(Object.assign(make('link'), { rel: 'stylesheet', href: 'story.css' }));
  document.querySelector('main')?.replaceWith(main);
}

/** A line for each thing that happened, and a lane for each participant. */
function timeline(notes: readonly Note[], machines: number): HTMLElement {
  const lanes = [...Array.from({ length: machines }, (_, i) => `m${i + 1}`), ...SERVERS];
  const used = lanes.filter((lane) =>
    notes.some((note) => laneOf(note.who) === lane || laneOf(note.text) === lane),
  );
  const list = make('ol');
  list.style.setProperty('--lanes', String(used.length));
  const shown = notes.slice(-MOST_NOTES);
  shown.forEach(({ atMs, who, text }, i) => {
    const line = make('li', who ? laneOf(who) : 'bad', '<time></time><i></i><span><b></b> </span>');
    const [time, mark, words] = line.children as unknown as HTMLElement[];
    time?.append(atMs.toFixed(1));
    words?.firstElementChild?.append(who);
    words?.append(text);
    const ends = [laneOf(who), laneOf(text)].map((lane) => used.indexOf(lane)).filter((lane) => lane >= 0);
    const places = { '--who': ends[0], '--from': Math.min(...ends), '--to': Math.max(...ends) };
    for (const [name, lane] of Object.entries(places)) mark?.style.setProperty(name, String(lane));
    // Quiet time is shown, but it does not take much room.
    const quietMs = atMs - (shown[i - 1]?.atMs ?? atMs);
    line.style.setProperty('--quiet', `${Math.round(6 * Math.log2(1 + quietMs / 20))}px`);
    list.append(line);
  });
  return list;
}

/** `m2` for `m2.1`. */
function laneOf(text: string): string {
  const [, machine] = PROCESS.exec(text) ?? [];
  return machine ? `m${machine}` : text;
}

show();
