// Warns of settings that are valid but probably not what was meant. module.ts and checks.ts call it at boot, in
// production too.

import type { KeyTemplate } from '../../core/index.js';
import { logger } from '../framework/loggers.js';
import { isAccepting } from '../locked/accept-fencing-token.js';
import { isLocked } from '../locked/locked-call.js';
import { readMethodSource, type DecoratedMethod } from '../methods/method-source.js';
import { isIdempotent } from '../requests/idempotent-method.js';

/** Below this, a duration was probably meant as seconds. */
export const SHORTEST_LIKELY_TTL_MS = 1_000;

interface ModuleDefaults {
  readonly defaults?: { readonly ttlMs?: number | undefined } | undefined;
  readonly idempotency?:
    { readonly defaults?: { readonly leaseMs?: number | undefined } | undefined } | undefined;
}

export function warnOfDefaults({ defaults, idempotency }: ModuleDefaults): void {
  warn('DistributedLockModule, defaults', secondsAsMs('ttlMs', defaults?.ttlMs));
  warn('DistributedLockModule, idempotency.defaults', secondsAsMs('leaseMs', idempotency?.defaults?.leaseMs));
}

export function warnOfMethod(method: DecoratedMethod): void {
  const place = `${method.decorator} on ${method.label}`;
  for (const template of templatesOf(method)) warn(place, missedPlaceholder(template, method));
  if (isLocked(method)) warn(place, secondsAsMs('ttlMs', method.options.ttlMs));
  if (isIdempotent(method)) warn(place, secondsAsMs('leaseMs', method.options.leaseMs));
}

function warn(place: string, mistake: string | undefined): void {
  if (mistake) logger.warn(`${place}: ${mistake}`);
}

/** `value` is unknown, because the options may not be validated yet. */
function secondsAsMs(option: string, value: unknown): string | undefined {
  if (typeof value !== 'number' || !(value > 0 && value < SHORTEST_LIKELY_TTL_MS)) return undefined;
  return (
    `${option} is ${value} milliseconds, so a short pause or a slow renewal loses the lease. ` +
    `If you meant ${value} seconds, write ${option}: ${value * 1_000}.`
  );
}

function templatesOf(method: DecoratedMethod): readonly KeyTemplate[] {
  if (isLocked(method)) return method.templates;
  const template = isIdempotent(method) || isAccepting(method) ? method.keyOf?.parsedTemplate : undefined;
  return template ? [template] : [];
}

/** Matches the placeholder syntax of other tools: `/:id` as in a route, `::id`, `$id`, `[id]` and `(id)`. */
const FOREIGN_PLACEHOLDER = /(?:(?<=^|[/:]):|\$)([A-Za-z_][\w.]*)|[[(]([A-Za-z_][\w.]*)[\])]/g;
/** Matches an id without any placeholder syntax, as in `payment:id`. */
const BARE_ID = /(?<=[:/])(?:[\w.]*\.)?(?:id|\w+(?:Id|ID|_id))$/;

/**
 * Describes fixed text in a key that looks like a placeholder. A route parameter is reported whatever its name. The
 * other forms are also common in fixed keys, so they are reported only if they name a parameter.
 */
export function missedPlaceholder(
  { text, placeholders }: KeyTemplate,
  method: DecoratedMethod,
): string | undefined {
  const names = readMethodSource(method)?.parameters.map(({ name }) => name) ?? [];
  const isParameter = (path: string): boolean => names.includes(path.split('.')[0] ?? '');
  let position = 0;
  let meant = text.replace(FOREIGN_PLACEHOLDER, (found, prefixed?: string, enclosed?: string, at = 0) => {
    const path = prefixed ?? enclosed ?? '';
    if (text[(at as number) - 1] === '<') return found;
    if (isParameter(path)) return `<${path}>`;
    const isRouteParameter = found.startsWith(':') && text[(at as number) - 1] === '/';
    return isRouteParameter && position < names.length ? `<${names[position++] ?? position - 1}>` : found;
  });
  if (meant === text && placeholders.length === 0)
    meant = text.replace(BARE_ID, (path) => (isParameter(path) ? `<${path}>` : path));
  if (meant === text) return undefined;
  return `the key '${text}' contains fixed text that looks like a placeholder, so calls with different values share one key. Write '${meant}'.`;
}
