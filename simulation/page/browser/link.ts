import type { Act, Story } from '../../world/story.js';
import type { Note } from '../../world/witness.js';
import type { Tape } from '../../world/tape.js';
import { DEFAULTS, MINUTE_MS, type Minute } from './minute.js';

const LETTERS = { f: 'stop', w: 'wake', k: 'kill', c: 'cut', m: 'mend' } as const;
const LOCKS = ['bare', 'checks', 'fenced'] as const;
const MOST_ACTS = 200;

/** `lock=bare&seed=7&ttl=2000&freeze=4000&quiet=0&lost=5&do=1f1200.1w4100` */
export function linkTo({ lock, seed, ttlMs, freezeMs, quietMs, lostPercent, acts }: Minute): string {
  const letterOf = (what: Act['what']): string =>
    Object.entries(LETTERS).find(([, deed]) => deed === what)?.[0] ?? '';
  const done = acts.map(({ atMs, machine, what }) => `${machine + 1}${letterOf(what)}${atMs}`).join('.');
  return `lock=${lock}&seed=${seed}&ttl=${ttlMs}&freeze=${freezeMs}&quiet=${quietMs}&lost=${lostPercent}${done && `&do=${done}`}`;
}

/** Undefined if the link describes no minute. Invalid parameters are ignored. */
export function minuteIn(link: URLSearchParams): Minute | undefined {
  if (!link.has('seed')) return undefined;
  const number = (name: string, usual: number, least: number, most: number): number => {
    const value = Math.round(Number(link.get(name) ?? usual));
    return Number.isFinite(value) ? Math.min(most, Math.max(least, value)) : usual;
  };
  const acts = [...(link.get('do') ?? '').matchAll(/([1-3])([fwkcm])(\d{1,5})/g)]
    .slice(0, MOST_ACTS)
    .map(([, worker, letter, atMs]) => ({
      machine: Number(worker) - 1,
      what: LETTERS[letter as keyof typeof LETTERS],
      atMs: Number(atMs),
    }));
  return {
    lock: LOCKS.find((lock) => lock === link.get('lock')) ?? DEFAULTS.lock,
    seed: number('seed', 1, 0, 999_999),
    ttlMs: number('ttl', DEFAULTS.ttlMs, 500, 10_000),
    freezeMs: number('freeze', DEFAULTS.freezeMs, 0, 10_000),
    quietMs: number('quiet', 0, 0, 99_999),
    lostPercent: number('lost', DEFAULTS.lostPercent, 0, 50),
    acts: acts.sort((one, other) => one.atMs - other.atMs),
  };
}

/** `story=…`, for a story that `npm run simulate` has found. It is JSON in base64, as texts between brackets do not survive in a shell. */
export function linkToStory(story: Story): string {
  return `story=${btoa(JSON.stringify(story)).replaceAll('+', '-').replaceAll('/', '_').replace(/=+$/, '')}`;
}

export function storyIn(link: URLSearchParams): Story {
  return JSON.parse(atob((link.get('story') ?? '').replaceAll('-', '+').replaceAll('_', '/'))) as Story;
}

/** To be added to a link: which version of the world has produced it, and how it went there. */
export function seal(version: string, print: string): string {
  return `&v=${version}&told=${print}`;
}

/** Undefined if everything goes here as it did where the link was made, whatever has changed since. Otherwise it says so. */
export function doubts(link: URLSearchParams, version: string, print: string): string | undefined {
  const linkedPrint = link.get('told');
  if (linkedPrint === null || linkedPrint === print) return undefined;
  return `This link comes from version ${link.get('v')}. Here is version ${version}, in which it goes differently. So this is not what was sent to you.`;
}

/** Differs if anything that is seen in the minute differs. So a link can say what it has shown to whoever sent it. */
export function printOfMinute({ steps }: Tape): string {
  const seen = steps.filter(({ atMs }) => atMs <= MINUTE_MS);
  return printOf(seen.map(({ atMs, worker, what, balance }) => [Math.round(atMs), worker, what, balance]));
}

/** The same for a story that `npm run simulate` has found. */
export function printOfNotes(notes: readonly Note[]): string {
  return printOf(notes.map(({ atMs, who, text }) => [Math.round(atMs), who, text]));
}

function printOf(what: unknown): string {
  let hash = 0x811c9dc5;
  for (const letter of JSON.stringify(what))
    hash = Math.imul(hash ^ (letter.codePointAt(0) ?? 0), 0x01000193);
  return (hash >>> 0).toString(36);
}
