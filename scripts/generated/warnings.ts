// Makes docs/warnings.md from the catalogue of warnings.
import { NEWEST_STRICT, STRICT_SETS } from '../../libs/distributed-lock/src/core/validation/strict.js';
import { WARNING_GROUPS } from '../../libs/distributed-lock/src/core/warnings/catalogue.js';
import type { WarningEntry } from '../../libs/distributed-lock/src/core/warnings/entry.js';

const HEAD = `# Warnings

Each warning has a code that never changes, and a message that names its fix. In Nest, it is logged as \`[CODE] message\`, and \`LockEvents\` emits it with the type \`warning\`. Without Nest, it is a process warning. Some are also process warnings in Nest; \`node --disable-warning=TYPE\` keeps those off stderr.

"Strict" marks a mistake that [strict mode](strict.md) rejects. "Error" is the log level.
`;

export function warningsPage(): string {
  const chapters = Object.entries(WARNING_GROUPS).map(([heading, entries]) => {
    const sorted = Object.entries<WarningEntry>(entries).sort(([a], [b]) => (a < b ? -1 : 1));
    return `\n## ${heading}\n\n${sorted.map(lineOf).join('')}`;
  });
  return HEAD + chapters.join('');
}

function lineOf([code, { title, level }]: [string, WarningEntry]): string {
  const isStrict = STRICT_SETS[NEWEST_STRICT].some((rule) => rule === code);
  const notes = [isStrict && 'strict', level === 'error' && 'error'].filter(Boolean).join(', ');
  return `- \`${code}\`${notes && ` (${notes})`}: ${title}.\n`;
}
