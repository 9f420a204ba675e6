// Makes docs/reference/warnings.md from the catalogue of warnings.
import { WARNING_GROUPS } from '../../libs/distributed-lock/src/core/warnings/catalogue.js';
import type { WarningEntry } from '../../libs/distributed-lock/src/core/warnings/entry.js';
import { WARNING_SUMMARIES } from './warning-summaries.js';

const HEAD = `# Warnings

Each warning has a code. Its message explains the mistake and names the fix.

In Nest, a warning is logged as \`[CODE] message\`, and \`LockEvents\` emits it with the type \`warning\`. The exceptions are \`CALL_PENDING\` and \`CALL_FINISHED\`, which are only logged.

Without Nest, and before the module exists, it is a process warning of Node with the type \`LockWarning\`. \`node --disable-warning=CODE\` hides it.

The log level is \`warn\`, unless another follows the code. Alert on those with \`error\`. Some of these mistakes are rejected wherever the library can prove them, and only warn elsewhere.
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
  const shown = NOTICES.includes(code) ? 'log' : level;
  return shown === 'warn' ? `\`${code}\`` : `\`${code}\` (${shown})`;
}
