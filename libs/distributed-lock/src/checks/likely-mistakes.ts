// Warns of settings that are valid but probably not what was meant. module.ts and decorated-methods.ts call it at boot, in
// production too.

import { type KeyTemplate, warn } from '../core/index.js';
import {
  isAccepting,
  isLocked,
  destructuredPlaceholder,
  placeholdersOf,
  readMethodSource,
  type DecoratedMethod,
  isIdempotent,
} from '../nest/index.js';

/** Below this, a duration was probably meant as seconds. */
export const SHORTEST_LIKELY_TTL_MS = 1_000;

interface ModuleDefaults {
  readonly defaults?: { readonly ttlMs?: number | undefined } | undefined;
  readonly idempotency?:
    { readonly defaults?: { readonly leaseMs?: number | undefined } | undefined } | undefined;
}

export function warnOfDefaults({ defaults, idempotency }: ModuleDefaults): void {
  warnOfSeconds('DistributedLockModule, defaults', 'ttlMs', defaults?.ttlMs);
  warnOfSeconds('DistributedLockModule, idempotency.defaults', 'leaseMs', idempotency?.defaults?.leaseMs);
}

export function warnOfMethod(method: DecoratedMethod): void {
  const place = placeOf(method);
  if (isLocked(method)) warnOfSeconds(place, 'ttlMs', method.options.ttlMs);
  if (isIdempotent(method)) warnOfSeconds(place, 'leaseMs', method.options.leaseMs);
}

export function missedPlaceholdersOf(method: DecoratedMethod): readonly string[] {
  return templatesOf(method).flatMap((template) => {
    const meant = missedPlaceholder(template, method);
    if (!meant) return [];
    return (
      `${placeOf(method)}: the key '${template.text}' contains fixed text that looks like a placeholder, so calls with ` +
      `different values share one key. Write '${meant}'.`
    );
  });
}

function placeOf({ decorator, label }: DecoratedMethod): string {
  return `${decorator} on ${label}`;
}

/**
 * Warns of a duration so short that it was probably meant as seconds. `value` has the type `unknown`, because the
 * options may not be validated yet.
 */
function warnOfSeconds(place: string, option: string, value: unknown): void {
  if (typeof value === 'number' && value > 0 && value < SHORTEST_LIKELY_TTL_MS)
    warn('TTL_TOO_SHORT', { place, option, value, meant: value * 1_000 });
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
 * Returns the corrected template if its fixed text looks like a placeholder. A route parameter (`/:id`) is always
 * corrected. The other forms are common in fixed keys, so they are corrected only if they name a method parameter.
 */
export function missedPlaceholder(
  { text, placeholders }: KeyTemplate,
  method: DecoratedMethod,
): string | undefined {
  const parameters = readMethodSource(method)?.parameters ?? [];
  const names = parameters.map(({ name }) => name);
  const isParameter = (path: string): boolean => names.includes(path.split('.')[0] ?? '');
  let position = 0;
  let meant = text.replace(FOREIGN_PLACEHOLDER, (found, prefixed?: string, enclosed?: string, at = 0) => {
    const path = prefixed ?? enclosed ?? '';
    if (text[(at as number) - 1] === '<') return found;
    if (isParameter(path)) return `<${path}>`;
    const isRouteParameter = found.startsWith(':') && text[(at as number) - 1] === '/';
    const parameter = parameters[position];
    if (!isRouteParameter || !parameter) return found;
    const [byPosition] = placeholdersOf(parameter, position++);
    return `<${destructuredPlaceholder(path, parameters) ?? byPosition}>`;
  });
  if (meant === text && placeholders.length === 0)
    meant = text.replace(BARE_ID, (path) => (isParameter(path) ? `<${path}>` : path));
  return meant === text ? undefined : meant;
}
