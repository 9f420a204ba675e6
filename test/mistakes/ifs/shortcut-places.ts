import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

import { LIBRARY } from '../../branch-coverage/instrument.cjs';
import type { AcceptedShortcuts } from './accepted-shortcuts.js';
import { hasSwitches, ifsIn } from './source-ifs.cjs';

/**
 * The `FILE:LINE:COLUMN` of each accepted shortcut.
 *
 * @throws an entry matches no `if`, or several
 */
export function placesOf(shortcuts: AcceptedShortcuts, sourceOf = librarySource): string[] {
  return Object.entries(shortcuts).flatMap(([file, reasons]) => {
    const source = hasSwitches(file) ? sourceOf(file) : '';
    const ifs = ifsIn(file, source).map(({ name, start }) => ({
      name,
      code: source.slice(start).replace(/\s+/g, ' '),
    }));
    return Object.keys(reasons).map((start) => {
      const matches = ifs.filter(({ code }) => code.startsWith(start));
      if (matches.length === 1) return matches[0].name;
      throw new Error(`The accepted shortcut \`${start}\` matches ${matches.length} \`if\`s of ${file}.`);
    });
  });
}

function librarySource(file: string): string {
  const path = join(LIBRARY, file);
  return existsSync(path) ? readFileSync(path, 'utf8') : '';
}
