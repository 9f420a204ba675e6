// Converts buffers and typed arrays to base64 and back, for typed-json.ts.

import { types } from '../../core/index.js';

interface EncodedBinary {
  /** The name of the value's class. */
  readonly kind: string;
  readonly base64: string;
}

type View = new (buffer: ArrayBuffer) => object;

const VIEWS: ReadonlyMap<string, View> = new Map<string, View>(
  [
    Int8Array,
    Uint8Array,
    Uint8ClampedArray,
    Int16Array,
    Uint16Array,
    Int32Array,
    Uint32Array,
    Float32Array,
    Float64Array,
    BigInt64Array,
    BigUint64Array,
    DataView,
  ].map((view) => [view.name, view as View]),
);

/**
 * Returns the class name and the base64 bytes of a buffer, typed array or `DataView`. Undefined for any other value.
 */
export function encodeBinary(value: object): EncodedBinary | undefined {
  const encoded = (kind: string, bytes: Buffer): EncodedBinary => ({
    kind,
    base64: bytes.toString('base64'),
  });
  if (Buffer.isBuffer(value)) return encoded('Buffer', value);
  if (types.isAnyArrayBuffer(value)) return encoded('ArrayBuffer', Buffer.from(value));
  if (!types.isTypedArray(value) && !(value instanceof DataView)) return undefined;
  const { buffer, byteOffset, byteLength, constructor: type } = value;
  return encoded(type.name, Buffer.from(buffer, byteOffset, byteLength));
}

/**
 * Rebuilds a buffer, typed array or `DataView` from its class name (`kind`) and bytes. Undefined if `kind` is unknown.
 */
export function decodeBinary(kind: string, base64: string): object | undefined {
  const bytes = Buffer.from(base64, 'base64');
  if (kind === 'Buffer') return bytes;
  const copy = new Uint8Array(bytes).buffer;
  if (kind === 'ArrayBuffer') return copy;
  const View = VIEWS.get(kind);
  return View && new View(copy);
}
