// Lists the spellings of a request that have the same key, such as `42` and `'42'` for an id.
// nest/requests/equivalent-calls.ts computes their fingerprints, so that such a retry is not rejected as another
// request.

import { exactKey, keyPartText, spellingsOf, type KeyInput } from '../../core/index.js';

type Path = readonly string[];
interface IdOccurrence {
  readonly path: Path;
  readonly spellings: readonly unknown[];
}

/** Clients choose the data, and each occurrence multiplies the number of copies by about three. */
const MAX_OCCURRENCES = 3;
const MAX_DEPTH = 5;

/** Copies of `data` with the ids of `key` in the other spellings that give the same key: `42` and `42n` for `'42'`. */
export function withRespelledIds<T extends object>(data: T, key: KeyInput): T[] {
  const copies = idsIn(data, key).reduce(
    (all, { path, spellings }) => all.flatMap((one) => spellings.map((id) => replaced(one, path, id) as T)),
    [data],
  );
  return copies.slice(1);
}

/** Properties that the template names come first, then the shallowest. Others may equal an id by chance. */
function idsIn(data: object, input: KeyInput): IdOccurrence[] {
  const { key, template } = exactKey(input);
  const named: IdOccurrence[] = [];
  const others: IdOccurrence[] = [];
  const objects = new Map<object, Path>([[data, []]]);
  for (const [object, parent] of objects) {
    if (parent.length >= MAX_DEPTH || ArrayBuffer.isView(object)) continue;
    for (const [name, value] of Object.entries(object) as [string, unknown][]) {
      const path = [...parent, name];
      if (typeof value === 'object' && value !== null && !objects.has(value)) objects.set(value, path);
      const text = keyPartText(value, key);
      const spellings = text === null ? [] : [...new Set([value, ...valuesWithText(text)])];
      if (spellings.length > 1) (template.includes(`${name}>`) ? named : others).push({ path, spellings });
    }
  }
  return [...named, ...others].slice(0, MAX_OCCURRENCES);
}

function valuesWithText(text: string): unknown[] {
  const typed = [Number(text), text === 'true', ...(/^-?\d+$/.test(text) ? [BigInt(text)] : [])];
  return [...spellingsOf(text), ...typed.filter((value) => String(value) === text)];
}

function replaced(holder: unknown, [name, ...rest]: Path, value: unknown): unknown {
  if (name === undefined) return value;
  const properties = holder as Readonly<Record<string, unknown>>;
  const inner = replaced(properties[name], rest, value);
  if (Array.isArray(holder)) return holder.with(Number(name), inner);
  return Object.setPrototypeOf({ ...properties, [name]: inner }, Reflect.getPrototypeOf(properties));
}
