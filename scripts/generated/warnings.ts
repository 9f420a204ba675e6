// Makes docs/reference/warnings.md from the catalogue of warnings.
import { globSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

import { WARNING_GROUPS } from '../../libs/distributed-lock/src/warnings/catalogue.js';
import type { WarningEntry } from '../../libs/distributed-lock/src/warnings/entry.js';

const HEAD = `# Warnings

Each warning has a code. Its message explains the mistake and names the fix.

In Nest, a warning is logged as \`[CODE] message\`, and \`LockEvents\` emits it with the type \`warning\`. The exceptions are \`CALL_PENDING\` and \`CALL_FINISHED\`, which are only logged.

Without Nest, and before the module exists, it is a process warning of Node with the type \`LockWarning\`. \`node --disable-warning=CODE\` hides it.

The log level is \`warn\`, unless another follows the code. Alert on those with \`error\`. Some of these mistakes are rejected wherever the library can prove them, and only warn elsewhere.
`;

/** Good news, which `inform()` logs below the level of a warning. */
const NOTICES = ['CALL_FINISHED'];

const SOURCES = join(import.meta.dirname, '../../libs/distributed-lock/src/warnings/*.ts');

export function warningsPage(): string {
  const sources = globSync(SOURCES)
    .map((file) => readFileSync(file, 'utf8'))
    .join('');
  const chapters = Object.entries(WARNING_GROUPS).map(([heading, entries]) => {
    const sorted = Object.entries<WarningEntry>(entries).sort(([a], [b]) => (a < b ? -1 : 1));
    const rows = sorted.map(([code, entry]) => `| ${nameOf(code, entry)} | ${summaryOf(code, sources)} |\n`);
    return `\n## ${heading}\n\n| Code | Meaning |\n| --- | --- |\n${rows.join('')}`;
  });
  return HEAD + chapters.join('');
}

/** The line comment above the entry. */
function summaryOf(code: string, sources: string): string {
  const summary = new RegExp(`// (.+)\\r?\\n  ${code}: `).exec(sources)?.[1];
  if (!summary)
    throw new Error(`The warning ${code} has no summary. Write it as a line comment above its entry.`);
  return summary;
}

function nameOf(code: string, { level = 'warn' }: WarningEntry): string {
  const shown = NOTICES.includes(code) ? 'log' : level;
  return shown === 'warn' ? `\`${code}\`` : `\`${code}\` (${shown})`;
}
