// Names what a program claims. `TableClaims` calls it.

import { type KeyTemplate, sha256 } from '../core/index.js';

export interface FencedData {
  readonly template: KeyTemplate;
  /** The qualified name. Undefined if the fence does not know what the application writes. */
  readonly table?: string | undefined;
}

/** Each map leads from a subject to this program's name for it, `<namespace>|<key>`. */
export interface ClaimSubjects {
  readonly written: ReadonlyMap<string, string>;
  /** Another name in one of these is a conflict. */
  readonly checked: ReadonlyMap<string, string>;
}

const MAX_NAME_BYTES = 64;

/**
 * Two fences that know their tables compare those, because equal keys may protect different tables. Otherwise the keys
 * decide. A name has no placeholders, so that a column or a property can be renamed.
 */
export function claimSubjects(namespace: string, fenced: readonly FencedData[]): ClaimSubjects {
  const [written, checked] = [new Map<string, string>(), new Map<string, string>()];
  for (const { template, table } of fenced) {
    const key = template.literals.join('<>');
    const name = shortened(`${namespace}|${key}`);
    const [ofKeys, ofGuards] = [`claim keys ${key}`, `claim guarded keys ${key}`];
    checked.set(ofKeys, name);
    if (table === undefined) {
      written.set(ofKeys, name);
      checked.set(ofGuards, name);
      continue;
    }
    written.set(`claim table ${table}`, name).set(ofGuards, name);
    checked.set(`claim table ${table}`, name);
  }
  return { written, checked };
}

export function isOfNamespace(name: string, namespace: string): boolean {
  return name.startsWith(`${namespace}|`) || name.startsWith(startOf(`${namespace}|`));
}

function shortened(name: string): string {
  if (new TextEncoder().encode(name).length <= MAX_NAME_BYTES) return name;
  return `${startOf(name)}...${sha256(name).slice(0, 12)}`;
}

function startOf(name: string): string {
  return name.replace(/[^ -~]/g, '?').slice(0, 48);
}
