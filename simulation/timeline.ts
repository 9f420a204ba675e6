import type { LoadedWorld } from './load-world.js';
import type { Story } from './world/story.js';

/** More than this is too long to read. */
const MOST_LINES = 120;

/** What one has to know before one reads the story. */
export function headOf({ machines, users, ttlMs }: Story): string {
  const each = users === 1 ? 'a user' : `${users} users`;
  return `${machines} machines with ${each} each. The ttl is ${ttlMs} ms. "m2.1" is the first process of machine 2.`;
}

/** The story as people read it: one line for each thing that happened. */
export function timelineOf(world: LoadedWorld, story: Story): string {
  const { notes, broken } = world.live(story, { takesNotes: true });
  const last = notes.slice(-MOST_LINES);
  const width = Math.max(...last.map(({ who }) => who.length), 3);
  const lines = last.map(
    ({ atMs, who, text }) => `${atMs.toFixed(1).padStart(10)}  ${who.padEnd(width)}  ${text}`,
  );
  if (last.length < notes.length) lines.unshift(`… ${notes.length - last.length} lines before`);
  return [
    headOf(story),
    '',
    `${'ms'.padStart(10)}  ${'who'.padEnd(width)}  what`,
    ...lines,
    '',
    broken ? `Broken promise: ${broken.promise}.` : 'Every promise was kept.',
  ].join('\n');
}
