// Makes docs/reference/warnings.md from the catalogue of warnings.
import { NEWEST_STRICT, STRICT_SETS } from '../../libs/distributed-lock/src/core/validation/strict.js';
import { WARNING_GROUPS } from '../../libs/distributed-lock/src/core/warnings/catalogue.js';
import type { WarningEntry } from '../../libs/distributed-lock/src/core/warnings/entry.js';
import { WARNING_SUMMARIES } from './warning-summaries.js';

const HEAD = `# Warnings

Each warning has a code that never changes. Its message explains the mistake and names the fix.

In Nest, a warning is logged as \`[CODE] message\`, and \`LockEvents\` emits it with the type \`warning\`. The exceptions are \`CALL_PENDING\` and \`CALL_FINISHED\`, which are only logged.

Without Nest, before the module exists, and for deprecations, it is a process warning of Node. A few others, such as \`OPTION_UNKNOWN\`, can be both. Their process warning may have a more general code, which \`node --disable-warning=CODE\` hides.

The log level is \`warn\`, unless another follows the code. Alert on those with \`error\`. "Strict" marks the mistakes that [strict mode](strict.md) rejects.
`;

/** Good news, which `inform()` logs below the level of a warning. */
const NOTICES = ['CALL_FINISHED'];

export function warningsPage(): string {
  const chapters = Object.entries(WARNING_GROUPS).map(([heading, entries]) => {
    const sorted = Object.entries<WarningEntry>(entries).sort(([a], [b]) => (a < b ? -1 : 1));
    const rows = sorted.map(
      ([code, entry]) =>
        `| ${nameOf(code, entry)} | ${WARNING_SUMMARIES[code as keyof typeof WARNING_SUMMARIES]} |\n`,
    );
    return `\n## ${heading}\n\n| Code | Meaning |\n| --- | --- |\n${rows.join('')}`;
  });
  return HEAD + chapters.join('');
}

function nameOf(code: string, { level = 'warn' }: WarningEntry): string {
  const isStrict = STRICT_SETS[NEWEST_STRICT].some((rule) => rule === code);
  const notes = [NOTICES.includes(code) ? 'log' : level, ...(isStrict ? ['strict'] : [])].filter(
    (note) => note !== 'warn',
  );
  return `\`${code}\`${notes.length > 0 ? ` (${notes.join(', ')})` : ''}`;
}
