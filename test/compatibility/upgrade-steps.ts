// What docs/upgrading/index.md tells a user of 2.0 to change, as edits of text. programs.full.spec.ts applies them to the
// manual of 2.0. If a change to the library breaks that spec, add its step to that page and to this list.

interface UpgradeStep {
  readonly title: string;
  /** @param text a whole page with its code blocks and diffs, or a source file that a page tells its reader to copy */
  apply(text: string, path: string): string;
}

export const UPGRADE_STEPS: readonly UpgradeStep[] = [];
