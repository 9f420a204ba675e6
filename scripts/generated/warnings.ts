// Makes docs/warnings.md from the catalogue of warnings.
import { NEWEST_STRICT, STRICT_SETS } from '../../libs/distributed-lock/src/core/validation/strict.js';
import { WARNING_GROUPS } from '../../libs/distributed-lock/src/core/warnings/catalogue.js';
import type { WarningEntry } from '../../libs/distributed-lock/src/core/warnings/entry.js';

const HEAD = `# Warnings

Each warning has a code that never changes, and a message that explains it and names its fix. In Nest, it is logged as \`[CODE] message\`, and \`LockEvents\` emits it with the type \`warning\`. Without Nest, it is a process warning. Deprecations are always process warnings too. So are some other warnings, under a more general code such as \`UNFENCED_WRITE\`, but only before the boot, in tests, if your logger prints no warnings, or if you listen with \`process.on('warning')\`. To keep those off stderr, run \`node --disable-warning=TYPE\`. \`CALL_PENDING\` and \`CALL_FINISHED\` are only logged.

Those with the log level \`error\` have a summary here. "Strict" marks the mistakes that [strict mode](strict.md) rejects.
`;

export function warningsPage(): string {
  const chapters = Object.entries(WARNING_GROUPS).map(([heading, entries]) => {
    const sorted = Object.entries<WarningEntry>(entries).sort(([a], [b]) => (a < b ? -1 : 1));
    const errors = sorted.filter(([, { level }]) => level === 'error');
    const lines = errors.map(([code, { title }]) => `- ${nameOf(code)}: ${title}.\n`);
    const others = sorted.filter((entry) => !errors.includes(entry)).map(([code]) => nameOf(code));
    return `\n## ${heading}\n\n${lines.join('')}- Warnings: ${others.join(', ')}.\n`;
  });
  return HEAD + chapters.join('');
}

function nameOf(code: string): string {
  const isStrict = STRICT_SETS[NEWEST_STRICT].some((rule) => rule === code);
  return `\`${code}\`${isStrict ? ' (strict)' : ''}`;
}
