// Finds a key whose fixed text was meant as a placeholder. The boot rejects it.

import type { KeyTemplate } from '../core/index.js';
import {
  isAccepting,
  isLocked,
  destructuredPlaceholder,
  placeholdersOf,
  readMethodSource,
  type DecoratedMethod,
  isIdempotent,
} from '../nest/index.js';

export function missedPlaceholdersOf(method: DecoratedMethod): readonly string[] {
  return templatesOf(method).flatMap((template) => {
    const meant = missedPlaceholder(template, method);
    if (!meant) return [];
    return (
      `${method.decorator} on ${method.label}: the key '${template.text}' contains fixed text that looks like a placeholder, so calls with ` +
      `different values share one key. Write '${meant}'.`
    );
  });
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
function missedPlaceholder({ text, placeholders }: KeyTemplate, method: DecoratedMethod): string | undefined {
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
