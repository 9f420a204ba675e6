// Names what a program claims, and what it signs for the replicas of 1.7. `TableClaims` calls it.

import { type KeyTemplate, sha256 } from '../core/index.js';

export interface FencedData {
  readonly template: KeyTemplate;
  /** The qualified name. Undefined if the fence does not know what the application writes. */
  readonly table?: string | undefined;
  /** The column of that table for each placeholder. */
  readonly keyColumns?: readonly { readonly databaseName: string }[];
}

/** 1.7 warns if it finds a signature that is not its own. Nothing else reads them. */
export interface Signature {
  readonly subject: string;
  /** A subject `lock of` has the table's key here. */
  readonly namespace: string;
  readonly hasTables: boolean;
}

/** Each map leads from a subject to this program's name for it, `<namespace>|<key>`. */
export interface ClaimSubjects {
  readonly written: ReadonlyMap<string, string>;
  /** Another name in one of these is a conflict. */
  readonly checked: ReadonlyMap<string, string>;
  readonly signatures: readonly Signature[];
}

const MAX_NAME_BYTES = 64;

/**
 * Two fences that know their tables compare those, because equal keys may protect different tables. Otherwise the keys
 * decide. A name has no placeholders, so that a column or a property can be renamed.
 */
export function claimSubjects(namespace: string, fenced: readonly FencedData[]): ClaimSubjects {
  const [written, checked] = [new Map<string, string>(), new Map<string, string>()];
  const signatures = new Map<string, Signature>();
  const sign = (subject: string, name: string, hasTables = false): unknown =>
    signatures.set(subject, { subject, namespace: shortened(name), hasTables });
  for (const { template, table, keyColumns = [] } of fenced) {
    const key = template.literals.join('<>');
    const name = shortened(`${namespace}|${key}`);
    const [ofKeys, ofGuards] = [`claim keys ${key}`, `claim guarded keys ${key}`];
    sign(`keys ${key}`, namespace, table !== undefined);
    checked.set(ofKeys, name);
    if (table === undefined) {
      written.set(ofKeys, name);
      checked.set(ofGuards, name);
      continue;
    }
    written.set(`claim table ${table}`, name).set(ofGuards, name);
    checked.set(`claim table ${table}`, name);
    const columns = keyColumns.map(({ databaseName }) => `<${databaseName}>`);
    sign(`table ${table}`, namespace);
    sign(`lock of ${table}`, String.raw({ raw: template.literals }, ...columns));
  }
  return { written, checked, signatures: [...signatures.values()] };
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
