// Checks the form of a MongoDB URL. The driver reads its parameters.

import { unquoted } from '../core/index.js';
import { decoded, invalidUrl } from './url-text.js';

export const MONGODB_EXAMPLE = 'mongodb://user:password@host:port/database';

const FORM =
  /^(mongodb(?:\+srv)?):\/\/(?:[^:/?#@]+(?::([^:/?#@]*))?@)?[^/?#@\s]+(?:\/[^?@]*)?(?:\?\w+=.*|\?)?$/i;

/** @throws {LockConfigInvalidError} it is malformed. The driver's own message would repeat parts of the password */
export function mongoUrlOf(text: string): string {
  const url = unquoted(text);
  const scheme = FORM.exec(url)?.[1];
  if (scheme) return scheme.toLowerCase() + url.slice(scheme.length);
  throw invalidUrl(url, `is no URL of MongoDB. Write ${MONGODB_EXAMPLE}, and percent-encode the password`);
}

/** The texts to remove from the driver's errors. */
export function secretsOfMongoUrl(url: string): readonly string[] {
  const password = FORM.exec(url)?.[2] ?? '';
  return [url, password, decoded(password)];
}
