// Copies the arguments of an operation that starts later than its call, because the application may change them meanwhile.
// `PrismaRequests` uses it for a batch of an extended client.

import { isDate, isUint8Array } from 'node:util/types';

/** It keeps the instances of other classes, such as `Prisma.Decimal`, because a copy would lose their meaning. */
export function copyOfArguments(value: unknown): unknown {
  if (typeof value !== 'object' || value === null) return value;
  if (Array.isArray(value)) return value.map(copyOfArguments);
  if (isDate(value)) return new Date(value);
  if (isUint8Array(value)) return Uint8Array.prototype.slice.call(value);
  const prototype: unknown = Object.getPrototypeOf(value);
  if (prototype !== null && Object.getPrototypeOf(prototype) !== null) return value;
  const copy: Record<PropertyKey, unknown> = { ...value };
  for (const [name, member] of Object.entries(copy)) copy[name] = copyOfArguments(member);
  return copy;
}
