// Tells whether a route's business key names nothing but the resource in its path. http-failure.ts calls it.

import { pathParametersOf } from '../framework/nest-common.js';
import { oncePerMethod } from '../requests/idempotent-method.js';

/** True for `'order:<id>'` on `/orders/:id/pay`. A value from elsewhere, or a key function, may name one try at paying. */
export const hasKeyInPath = oncePerMethod((method): boolean => {
  const { parsedTemplate, argumentIndexes = [] } = method.keyOf ?? {};
  if (!parsedTemplate || argumentIndexes.length === 0) return false;
  const { values, requests } = pathParametersOf(method);
  return argumentIndexes.every(
    (index, i) =>
      values.includes(index) ||
      (requests.includes(index) && parsedTemplate.placeholders[i]?.path[1] === 'params'),
  );
});
