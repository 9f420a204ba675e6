// What a store keeps so that an operator finds a stopped call: one whose crashed attempt may not be repeated.
// ../operator/stopped-calls.ts reads it, and docs/internals/formats.md describes it.
//
// A crashed process can write nothing. So the claim of such a call already marks the record's label, with a digest of the
// namespace. Without encryption, each claim also puts the call's name before the label. The first process that meets the
// stopped call stores that name in a note beside the record.

import { sha256 } from '../../core/index.js';
import { NAME_END } from '../store/idempotency-store.js';
import type { RecordIdentity } from './record-identity.js';

/** What identifies a call. The key is empty if it is unknown. */
export interface CallName
  extends
    Pick<RecordIdentity, 'id' | 'key'>,
    Partial<Pick<RecordIdentity, 'operation' | 'caller' | 'tenant'>> {
  /** The `Idempotency-Key` of the request that has run it, if that is not its own key. */
  readonly requestKey?: string | undefined;
  /** That of the first request that was rejected because the call had stopped. It may be another request. */
  readonly rejectedKey?: string | undefined;
}

/** The length of the column `label` on MySQL. */
const MAX_LABEL_LENGTH = 1_024;

const MARK = / #[\w-]{6}(?= \(per tick\)$|$)/;

export function stopMarkOf(namespace: string | undefined): string {
  return ` #${sha256(namespace ?? '').slice(0, 6)}`;
}

export function hasStopMark(label: string, mark: string): boolean {
  return MARK.exec(label)?.[0] === mark;
}

export function hasAnyStopMark(label: string): boolean {
  return MARK.test(label);
}

/** The label as an operator sees it: without the mark, and without the call's name. */
export function withoutStopMark(label: string): string {
  return label.slice(label.indexOf(NAME_END) + 1).replace(MARK, '');
}

export function withName(
  label: string,
  { key, operation, caller, tenant }: CallName,
  requestKey: string | undefined,
): string {
  // Only ASCII, because the database may have an encoding that lacks a character of the key.
  const named = inAscii(JSON.stringify({ key, operation, caller, tenant, requestKey })) + NAME_END + label;
  return named.length <= MAX_LABEL_LENGTH ? named : label;
}

function inAscii(json: string): string {
  // A replacement with a function is slow even if nothing matches.
  if (!/[^ -~]/.test(json)) return json;
  return json.replace(
    /[^ -~]/g,
    (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`,
  );
}

/** Undefined if the label has no name: the record is done, or its claim came from 1.7 or with `encryption`. */
export function nameInLabel(id: string, label: string): CallName | undefined {
  const end = label.indexOf(NAME_END);
  if (end < 0 || !label.startsWith('{"key":')) return undefined;
  return { ...(JSON.parse(label.slice(0, end)) as CallName), id };
}

/** No call has such an id, because theirs are digests of a JSON array. */
export function noteIdOf(recordId: string): string {
  return sha256(`stopped ${recordId}`);
}
