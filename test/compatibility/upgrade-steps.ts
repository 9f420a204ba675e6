// What docs/upgrading/index.md tells a user of 2.0 to change, as edits of text. programs.full.spec.ts applies them to the
// manual of 2.0, and upgrade.full.spec.ts to its demo and its guide. If a change to the library breaks one of those specs,
// add its step to that page and to this list.

interface UpgradeStep {
  readonly title: string;
  /** @param text a whole page with its code blocks and diffs, or a source file of the demo */
  apply(text: string, path: string): string;
}

/** Those programs meet none of the page's breaks. upgrade-edits.full.spec.ts tries the edits on programs that do. */
export const UPGRADE_STEPS: readonly UpgradeStep[] = [];
