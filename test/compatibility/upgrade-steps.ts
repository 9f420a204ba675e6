// What docs/upgrading/index.md tells a user of 1.7 to change, as edits of text. programs.full.spec.ts applies them to the
// manual of 1.7. If a change to the library breaks that spec, add its step to that page and to this list.

interface UpgradeStep {
  readonly title: string;
  /** @param text a whole page with its code blocks and diffs, or a source file that a page tells its reader to copy */
  apply(text: string, path: string): string;
}

export const UPGRADE_STEPS: readonly UpgradeStep[] = [
  {
    title: 'Delete the options strict and resume',
    apply: (text) =>
      text
        .replace(/^[+ ]*(?:strict|resume): '[^']*',.*\n/gm, '')
        .replace(/, (?:strict|resume): '[^']*'|(?<=\{ )(?:strict|resume): '[^']*',?/g, ''),
  },
  {
    title: "Add onCrash: 'rerun' to a method with a look-up",
    apply: (text, path) =>
      path === 'README.md'
        ? text.replace(/^( +@Idempotent\('instalment:[^']*')\)/m, "$1, { onCrash: 'rerun' })")
        : text,
  },
  {
    title: "Add onCrash: 'rerun' to a job that is safe to repeat",
    apply: (text) =>
      text.replace(
        /(@Locked\('billing', \{|@Idempotent\('export:<job\.data\.id>', \{)/g,
        "$1 onCrash: 'rerun',",
      ),
  },
  {
    title: "Write caller: 'anybody' on a method whose result users share",
    apply: (text) => text.replace(/^( +@Idempotent\('report:<month>')\)/m, "$1, { caller: 'anybody' })"),
  },
];
